"""After changes made outside kubeboot, a dry run reports everything that a rerun does, including restarts."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Callable, Iterable
from unittest import mock

import pytest

from kubeboot.base import clocks
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.load_balancer import haproxy
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import waits as step_waits
from tests.fakes import entries
from tests.fakes.commands import INIT, after, init_plan
from tests.fakes.deaths import Killed
from tests.fakes.drift import announced, look, rerun, rerun_until
from tests.fakes.world import World
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

UNITS = {"kubelet/service": "kubelet.service", "runtime/service": "containerd.service"}
PODS = {
    haproxy.MANIFEST: "haproxy",
    **{
        f"control-plane/{name}": name
        for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
    },
}
OWN = b"    server 192.0.2.11:6443 192.0.2.11:6443\n"
Change = Callable[[World], None]


def edit(path: str, more: bytes = b"# by hand\n") -> Change:
    def act(world: World) -> None:
        file = world.host.files[path]
        world.host.files[path] = dataclasses.replace(file, data=file.data + more)

    return act


def delete(path: str) -> Change:
    return lambda world: (world.host.files.pop(path, None) or world.host.symlinks.pop(path)) and None


def mode(path: str, bits: int) -> Change:
    def act(world: World) -> None:
        world.host.files[path] = dataclasses.replace(world.host.files[path], mode=bits)

    return act


def stop(unit: str) -> Change:
    return lambda world: world.host.systemd.stop(unit)


def disable(unit: str) -> Change:
    return lambda world: world.host.systemd.enable(unit, enabled=False)


def old_settings(unit: str) -> Change:
    """Return a change that makes the unit's process predate its current files."""

    def act(world: World) -> None:
        found = world.host.systemd.units[unit]
        old = {**found.environment, "KUBEBOOT_INPUTS": "of another time"}
        world.host.systemd.units[unit] = dataclasses.replace(found, environment=old)

    return act


def replaced(path: str) -> Change:
    return lambda world: world.host.files.update({path: entries.File(b"another binary", 0o755)})


def instead(path: str, old: bytes, new: bytes) -> Change:
    def act(world: World) -> None:
        file = world.host.files[path]
        assert old in file.data
        world.host.files[path] = dataclasses.replace(file, data=file.data.replace(old, new))

    return act


def both(*changes: Change) -> Change:
    return lambda world: [change(world) for change in changes] and None


def reread(path: str) -> Change:
    """Return a change that edits a unit file and reloads systemd."""
    return both(edit(path, b"Description=by hand\n"), lambda world: world.host.systemd.reload())


def sysctl(key: str, value: str) -> Change:
    return lambda world: world.host.sysctls.update({key: value})


def processes(world: World) -> dict[str, object]:
    """Return the values that change with a restart: the PIDs of units and the manifests of static pods."""
    pids = {step: world.host.unit(unit).pid for step, unit in UNITS.items()}
    pods = {name: world.host.read(f"{MANIFEST_DIR}/{name}") for name in world.host.listdir(MANIFEST_DIR)}
    return {**pids, **pods}


KUBELET, RUNTIME = "kubelet/service", "runtime/service"
DRIFTS: dict[str, tuple[Change, set[str]]] = {
    "a manifest edited": (edit(f"{MANIFEST_DIR}/kube-scheduler.yaml"), {"control-plane/kube-scheduler"}),
    "a manifest deleted": (delete(f"{MANIFEST_DIR}/kube-scheduler.yaml"), set()),
    "a manifest's mode": (mode(f"{MANIFEST_DIR}/kube-scheduler.yaml", 0o644), set()),
    "a key's mode": (mode("/etc/kubernetes/pki/sa.key", 0o644), set()),
    "a kubeconfig's mode": (mode("/etc/kubernetes/scheduler.conf", 0o644), set()),
    "the kubelet stopped": (stop("kubelet.service"), set()),
    "containerd stopped": (stop("containerd.service"), set()),
    "the kubelet disabled": (disable("kubelet.service"), set()),
    "the kubelet with old settings": (old_settings("kubelet.service"), {KUBELET}),
    "containerd with old settings": (old_settings("containerd.service"), {RUNTIME}),
    "the kubelet's config edited": (edit("/var/lib/kubelet/config.yaml"), {KUBELET}),
    "the kubelet's config deleted": (delete("/var/lib/kubelet/config.yaml"), {KUBELET}),
    "the kubelet's config's mode": (mode("/var/lib/kubelet/config.yaml", 0o666), set()),
    "the kubelet's flags edited": (edit("/var/lib/kubelet/kubeadm-flags.env"), {KUBELET}),
    "the kubelet's unit edited": (edit("/etc/systemd/system/kubelet.service"), {KUBELET}),
    "the kubelet replaced": (replaced("/usr/local/bin/kubelet"), {KUBELET}),
    "its certificate gone": (delete("/var/lib/kubelet/pki/kubelet-client-current.pem"), {KUBELET}),
    "kubelet.conf edited": (edit("/etc/kubernetes/kubelet.conf", b"users: []\n"), {KUBELET}),
    "containerd's config edited": (edit("/etc/containerd/config.toml"), {RUNTIME}),
    "containerd's unit edited": (edit("/etc/systemd/system/containerd.service"), {RUNTIME}),
    "runc replaced": (replaced("/usr/local/bin/runc"), set()),
    "a sysctl": (sysctl("net.ipv4.ip_forward", "0"), set()),
    "haproxy's base edited": (edit(haproxy.BASE_CONFIG), set()),
    "haproxy's base deleted": (delete(haproxy.BASE_CONFIG), set()),
    "haproxy's base's mode": (mode(haproxy.BASE_CONFIG, 0o600), set()),
    "haproxy's config's mode": (mode(haproxy.CONFIG, 0o600), set()),
    "the authority's key's mode": (mode("/etc/kubernetes/pki/ca.key", 0o644), set()),
    "haproxy's config edited": (edit(haproxy.CONFIG), set()),
    "haproxy's config deleted": (delete(haproxy.CONFIG), set()),
    "haproxy's servers disabled": (edit(haproxy.CONFIG, b" disabled\n"), set()),
    "haproxy without servers": (instead(haproxy.CONFIG, OWN, b""), set()),
    "haproxy with a server's name alone": (edit(haproxy.CONFIG, b"    server x\n"), set()),
    "haproxy's own server as a backup": (edit(haproxy.CONFIG, OWN[:-1] + b" backup\n"), set()),
    "haproxy's base and config edited": (both(edit(haproxy.BASE_CONFIG), edit(haproxy.CONFIG)), set()),
    "haproxy's manifest edited": (edit(f"{MANIFEST_DIR}/haproxy.yaml"), {haproxy.MANIFEST}),
    "haproxy's manifest deleted": (delete(f"{MANIFEST_DIR}/haproxy.yaml"), set()),
    "haproxy's timer stopped": (stop(haproxy.TIMER), set()),
    "haproxy's timer disabled": (disable(haproxy.TIMER), set()),
    "haproxy's timer edited": (reread(f"/etc/systemd/system/{haproxy.TIMER}"), set()),
    "haproxy's timer's service edited": (reread(f"/etc/systemd/system/{haproxy.SERVICE}"), set()),
    "haproxy's timer's script deleted": (delete(haproxy.SCRIPT), set()),
    "haproxy's timer's script edited": (edit(haproxy.SCRIPT), set()),
    "haproxy's timer's script's mode": (mode(haproxy.SCRIPT, 0o644), set()),
}


RERUN_BY_DEFAULT = (
    "a manifest edited",
    "a manifest deleted",
    "a key's mode",
    "the kubelet stopped",
    "containerd with old settings",
    "the kubelet's config edited",
    "its certificate gone",
    "containerd's config edited",
    "runc replaced",
    "haproxy's base and config edited",
    "haproxy without servers",
    "haproxy's timer edited",
)


def cases(names: Iterable[str]) -> list[object]:
    return [name if name in RERUN_BY_DEFAULT else long(name) for name in names]


def restarted(step: str, before: dict[str, object], now: dict[str, object]) -> bool:
    name = step if step in UNITS else f"{PODS.get(step, step).rpartition('/')[2]}.yaml"
    return before[name] != now[name]


def test_after_a_clean_run_a_dry_run_reports_nothing() -> None:
    world = after(INIT)()
    assert look(world, init_plan(world)) == {}


@pytest.mark.parametrize("name", [name for name in DRIFTS if name not in RERUN_BY_DEFAULT])
def test_a_dry_run_sees_the_drift_and_announces_its_restarts(name: str) -> None:
    change, restarts = DRIFTS[name]
    world = after(INIT)()
    change(world)
    said = look(world, INIT.steps)
    assert said and announced(said) == restarts


@pytest.mark.parametrize("name", cases(DRIFTS))
def test_a_dry_run_reports_what_the_rerun_does(name: str) -> None:
    change, restarts = DRIFTS[name]
    world, plan = after(INIT)(), INIT.steps
    change(world)
    before = processes(world)
    said = look(world, plan)
    assert said, "the drift is seen"
    assert announced(said) == restarts
    done = rerun(world, plan)
    waits = {step.id for step in plan.steps if isinstance(step, step_waits.Await)}
    assert set(done) <= set(said) <= set(done) | waits, "as announced"
    now = processes(world)
    assert all(restarted(step, before, now) for step in restarts)
    others = [step for step in (*UNITS, *PODS) if step not in said]
    assert not any(restarted(step, before, now) for step in others), "nothing else was restarted"
    assert look(world, plan) == {}, "and then nothing is left"


@pytest.mark.parametrize(
    "name", cases(name for name, (_, restarts) in DRIFTS.items() if restarts & UNITS.keys())
)
def test_a_restart_is_not_lost_if_the_run_is_killed_after_the_repair(name: str) -> None:
    change, [service] = DRIFTS[name]
    world, plan = after(INIT)(), INIT.steps
    change(world)
    before = processes(world)
    rerun_until(world, plan, service)
    assert service in look(world, plan)
    assert service in rerun(world, plan)
    assert world.host.unit(UNITS[service]).active == "active"
    assert restarted(service, before, processes(world))
    assert look(world, plan) == {}


def later(plan: Plan, days: int) -> Plan:
    """Return the plan with its clock advanced by `days`."""

    def clock() -> datetime.datetime:
        return clocks.utc_now() + datetime.timedelta(days=days)

    steps = [dataclasses.replace(s, clock=clock) if hasattr(s, "clock") else s for s in plan.steps]
    return dataclasses.replace(plan, steps=tuple(steps))


def test_only_the_kubelet_is_restarted_when_expired_certificates_are_renewed() -> None:
    world = after(INIT)()
    plan = later(init_plan(world), 400)
    said = look(world, plan)
    assert announced(said) == {KUBELET}
    assert said[KUBELET].summary == "restart, because of kubelet/client-certificate"
    before = processes(world)
    done = rerun(world, plan)
    assert set(done) == set(said)
    assert all(restarted(step, before, processes(world)) for step in announced(said))
    assert look(world, plan) == {}


def test_a_repaired_haproxy_config_is_reloaded_immediately() -> None:
    world = after(INIT)()
    world.host.write(haproxy.LOADED, b"of the good one\n")
    edit(haproxy.CONFIG)(world)
    world.host.changes.clear()
    rerun(world, init_plan(world))
    assert world.host.stat(haproxy.LOADED) is None, "the next look reloads, whatever was loaded"
    assert entries.Change("start", haproxy.SERVICE) in world.host.changes, "and that is now"


def test_haproxy_is_reloaded_although_its_updater_times_out() -> None:
    world = after(INIT)()
    edit(haproxy.CONFIG)(world)
    step = next(each for each in init_plan(world).steps if each.id == haproxy.SERVERS)
    world.host.fail_at(haproxy.SERVICE)
    with mock.patch.object(haproxy, "reload") as reload:
        step.apply(Target(world.host, NoApi()), Values())
    reload.assert_called_once()
    assert look(world, init_plan(world)) == {}


def test_haproxy_is_reloaded_after_a_run_that_has_only_written_its_config() -> None:
    world = after(INIT)()
    edit(haproxy.CONFIG)(world)
    step = next(each for each in init_plan(world).steps if each.id == haproxy.SERVERS)
    target = Target(world.host, NoApi())
    with mock.patch.object(world.host, "start", side_effect=Killed), pytest.raises(Killed):
        step.apply(target, Values())
    assert isinstance(step.check(target.view, Values()), Drift)
    step.apply(target, Values())
    assert isinstance(step.check(target.view, Values()), Ok)


def test_a_run_that_is_interrupted_while_repairing_a_file_still_restarts_its_service_later() -> None:
    world = after(INIT)()
    plan = init_plan(world)
    edit("/var/lib/kubelet/config.yaml")(world)
    before = processes(world)
    world.host.fail_at("/var/lib/kubelet/config.yaml")
    with pytest.raises(AssertionError):
        rerun(world, plan)
    world.host.faults.clear()
    assert rerun(world, plan) and look(world, plan) == {}
    assert restarted(KUBELET, before, processes(world))
