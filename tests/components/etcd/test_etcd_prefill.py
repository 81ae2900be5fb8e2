"""A temporary container copies a joining member's data, and exits before the kubelet starts etcd."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from kubeboot.artifacts.api import Catalog, Image
from kubeboot.base import yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.etcd import data, joining_member, learner, prefill
from kubeboot.components.etcd.stacked_etcd import METRICS_PORT
from kubeboot.components.node import cleanup
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Container, Unit
from kubeboot.kube.clients.api import NoApi
from tests.fakes.etcd import member
from tests.fakes.host import FakeHost
from tests.fakes.world import said_ready

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-2", "192.0.2.12", "control_plane")
CATALOG = Catalog("v1.37.3", "amd64", (), (Image("etcd", "registry.k8s.io/etcd:1", "sha256:0"),))
STEPS = {step.id: step for step in joining_member.steps(ClusterSpec(), NODE, CATALOG)}
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
COPY, COPIED = STEPS["etcd/copy"], STEPS["etcd/copied"]
ELSEWHERE = ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=("https://192.0.2.9:2379",))))


def on(host: FakeHost) -> Target:
    return Target(host, NoApi())


def a_machine() -> FakeHost:
    """Return a machine on which the etcd manifest is written and nothing is running."""
    host, vals = FakeHost("cp-2"), Values()
    for path in ("/var/lib/etcd", f"{PKI_DIR}/etcd"):
        host.mkdir(path)
    STEPS["etcd/data-marker"].apply(on(host), vals)
    vals.put(learner.MEMBERS, (member(1), member(2, learner=True, started=False)))
    STEPS["etcd/manifest"].apply(on(host), vals)
    return host


def patched(host: FakeHost, container: dict[str, Any], pod: dict[str, Any]) -> None:
    found = yaml_text.load(host.files[MANIFEST].data)
    found["spec"] |= pod
    found["spec"]["containers"][0] |= container
    host.write(MANIFEST, yaml_text.dump(found).encode())


def look(host: FakeHost) -> str | None:
    assert COPY.settle is not None
    return COPY.settle.unmet_reason(on(host).view, Values())


def takes_part(host: FakeHost, status: int) -> None:
    """Set the status with which etcd's metrics port responds."""
    host.dialers["127.0.0.1", METRICS_PORT] = lambda: said_ready(status)


def test_the_kubelet_waits_for_both_copy_steps_unless_etcd_is_external() -> None:
    assert joining_member.before_kubelet(ClusterSpec()) == {"etcd/manifest", "etcd/copy", "etcd/copied"}
    assert STEPS["etcd/copied"].after == {"etcd/copy"}, "it ends one that has failed to copy, too"
    assert joining_member.before_kubelet(ELSEWHERE) == frozenset()


def test_the_copy_runs_the_manifests_command_until_etcd_is_ready_and_is_cleaned_up() -> None:
    host = a_machine()
    before = host.snapshot()
    assert isinstance(COPY.check(on(host).view, Values()), Drift)
    COPY.apply(on(host), Values())
    COPY.apply(on(host), Values())
    assert COPY.check(on(host).view, Values()) == Ok()
    (process,) = (p for p in host.processes() if p.name == "etcd")
    said = yaml_text.load(host.files[MANIFEST].data)["spec"]["containers"][0]
    assert list(process.cmdline) == said["command"]
    assert "refused" in str(look(host))
    takes_part(host, 200)
    assert look(host) is None
    assert isinstance(COPIED.check(on(host).view, Values()), Drift)
    COPIED.apply(on(host), Values())
    COPIED.apply(on(host), Values())
    assert COPIED.check(on(host).view, Values()) == Ok()
    assert (host.snapshot(), host.stat(prefill.LOG)) == (before, None)


def test_the_copy_container_mounts_the_volumes_of_the_pod() -> None:
    made = prefill.copy_container(a_machine(), MANIFEST)
    assert made is not None and made.image == "registry.k8s.io/etcd:1"
    assert made.mounts == (
        (f"{PKI_DIR}/etcd",) * 2 + ("rw",),
        ("/var/lib/etcd",) * 2 + ("rw",),
        (data.LINK,) * 2 + ("ro",),
    )


def has_data(host: FakeHost) -> None:
    host.mkdir("/var/lib/etcd/member")


def kubelet_runs(host: FakeHost) -> None:
    host.systemd.units["kubelet.service"] = Unit("kubelet.service", active="activating")


def wants(container: dict[str, Any], pod: dict[str, Any]) -> Callable[[FakeHost], None]:
    """Return a function that patches the etcd manifest with these fields."""

    def change(host: FakeHost) -> None:
        found = yaml_text.load(host.files[MANIFEST].data)
        found["spec"] |= pod
        found["spec"]["containers"][0] |= container
        host.write(MANIFEST, yaml_text.dump(found).encode())

    return change


MISSING = {
    "volumes": [
        {"name": name, "hostPath": {"path": "/mnt/x"}}
        for name in ("etcd-certs", "etcd-data", "etcd-data-marker")
    ]
}
LEFT = {
    "data": has_data,
    "a kubelet": kubelet_runs,
    "variables": wants({"env": [{"name": "A", "value": "secret"}]}, {}),
    "another user": wants({}, {"securityContext": {"runAsUser": 1000}}),
    "a container's user": wants({"securityContext": {"runAsUser": 1000}}, {}),
    "another container first": wants({}, {"initContainers": [{"name": "x"}]}),
    "memory": wants({}, {"volumes": [{"name": "etcd-data", "emptyDir": {}}]}),
    "what is not there yet": wants({}, MISSING),
}


@pytest.mark.parametrize("which", LEFT)
def test_the_copy_is_skipped_in_cases_that_are_left_to_the_kubelet(which: str) -> None:
    host = a_machine()
    LEFT[which](host)
    assert COPY.check(on(host).view, Values()) == Ok()
    assert look(host) is None


def test_the_variables_that_save_memory_do_not_prevent_the_copy() -> None:
    host = a_machine()
    wants({"env": [{"name": "GODEBUG", "value": "disablethp=1"}, {"name": "GOGC", "value": "50"}]}, {})(host)
    assert isinstance(COPY.check(on(host).view, Values()), Drift)


def test_a_dry_run_reports_the_copy_before_the_manifest_exists() -> None:
    assert isinstance(COPY.check(on(FakeHost("cp-2")).view, Values()), Drift)


@pytest.mark.parametrize("running", [True, False])
def test_the_container_of_a_killed_run_is_awaited_while_it_runs_and_then_removed(running: bool) -> None:
    host = a_machine()
    COPY.apply(on(host), Values())
    has_data(host)
    if not running:
        host.process_table = {}
    assert COPY.check(on(host).view, Values()) == Ok()
    assert (look(host) is None) is not running
    assert isinstance(COPIED.check(on(host).view, Values()), Drift)
    COPIED.apply(on(host), Values())
    assert (host.containers(), look(host)) == ((), None)


def test_a_failed_copy_is_explained_with_the_last_log_lines() -> None:
    host = a_machine()
    COPY.apply(on(host), Values())
    takes_part(host, 503)
    host.write(prefill.LOG, b"".join(b"line %d\n" % n for n in range(20)))
    assert "responds with status 503" in str(look(host))
    assert COPY.settle is not None
    assert COPY.settle.explain(on(host).view).splitlines() == ["etcd:", *(f"line {n}" for n in range(12, 20))]


def test_a_reset_removes_the_container_of_a_killed_run() -> None:
    host = a_machine()
    host.write("/etc/systemd/system/containerd.service", b"[Service]\nExecStart=/bin/true\n")
    host.daemon_reload()
    host.start("containerd.service")
    COPY.apply(on(host), Values())
    host.container_table["theirs"] = Container("theirs", "image")
    (pods,) = (step for step in cleanup.steps("cp-2") if step.id == "sweep/pods")
    assert isinstance(pods.check(on(host).view, Values()), Drift)
    pods.apply(on(host), Values())
    assert set(host.container_table) == {"theirs"}
    assert pods.check(on(host).view, Values()) == Ok()
