"""A manual edit is never lost silently. The cases are generated from the plans."""

from __future__ import annotations

import copy
import dataclasses
import json
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.base import timeouts, yaml_text
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.credentials import admin_group
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import containerd
from kubeboot.engine import journal
from kubeboot.engine.edits import fingerprints
from kubeboot.engine.edits.guard import COPIES_DIR
from kubeboot.engine.events import Event, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, run
from kubeboot.engine.step import CLUSTER
from kubeboot.kube.clients.api import describe_object
from kubeboot.migrations import unrecorded_files
from kubeboot.steps.files import EnsureFile
from kubeboot.steps.objects import ensure_object, object_key
from tests.every import every
from tests.fakes import products, tls
from tests.fakes.commands import ETCD, FURTHER, INIT, JOIN, Command, after
from tests.fakes.drift import look
from tests.fakes.host import FakeHost
from tests.fakes.typed import type_init
from tests.fakes.typed_worlds import made_with
from tests.fakes.world import World

pytestmark = pytest.mark.sim

EDIT = b"# changed by an operator\n"


def warnings_of(world: World, plan: Plan) -> list[str]:
    events: list[Event] = []
    book = journal.Journal(world.host)
    book.begin(plan.command)
    sites = {on: HostContext(world.target(on), book) for on in (world.host.name, CLUSTER)}
    with timeouts.scaled_by(0.02):
        run(plan, sites, events.append)
    return [event.message for event in events if isinstance(event, Notice)]


def only(command: Command, step_id: str) -> Plan:
    return command.steps.only(lambda step: step.id == step_id)


def change(world: World, path: str, **fields: Any) -> None:
    world.host.files[path] = dataclasses.replace(world.host.files[path], **fields)


def copy_named_in(world: World, warning: str) -> bytes:
    (path,) = (path for path in world.host.files if path.startswith(COPIES_DIR) and path in warning)
    assert world.host.files[path].mode == 0o600
    return world.host.files[path].data


def own_files(command: Command) -> list[tuple[str, str]]:
    """Return the command's (path, step) pairs, except those that `init` writes with the same step type."""

    def writers(of: Command) -> set[tuple[str, str, type]]:
        kinds = {step.id: type(step) for step in of.steps.steps}
        return {(path, step, kinds[step]) for path, step in products.files(of).items()}

    return sorted(row[:2] for row in writers(command) - (set() if command is INIT else writers(INIT)))


@pytest.mark.slow
@every("command", (INIT, JOIN, FURTHER, ETCD), lambda command: command.name)
def test_an_edited_file_is_kept_or_is_previewed_backed_up_and_reported(command: Command) -> None:
    make, reported = after(command), 0
    for path, step in own_files(command):
        for is_replaced in (False, True) if fingerprints.is_tracked(path) else ():
            world, plan = make(), only(command, step)
            edited = EDIT if is_replaced else world.host.files[path].data + EDIT
            change(world, path, data=edited)
            shown, warnings = look(world, plan), warnings_of(world, plan)
            about = [warning for warning in warnings if warning.startswith(f"{path} was edited")]
            if world.host.read(path) == edited:
                assert about == [], path
                continue
            assert f"{path} was edited" in shown[step].summary, path
            assert len(about) == 1 and copy_named_in(world, about[0]) == edited, (path, warnings)
            reported += 1
    assert reported > (60 if command is INIT else 0)


def leaves(value: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    for name, child in value.items():
        if isinstance(child, dict):
            yield from leaves(child, (*path, name))
        elif child:
            yield (*path, name)


@pytest.mark.slow
@every("is_removed", (False, True))
def test_an_edited_object_is_previewed_backed_up_and_reported(is_removed: bool) -> None:
    make, reported = after(INIT), 0
    for step, obj in products.objects(INIT).items():
        fields = [path for path in leaves(obj) if path[0] not in ("apiVersion", "kind", "metadata")]
        if is_removed and step == admin_group.BINDING_STEP:
            continue  # That revokes admin.conf, so the edit is never reverted.
        for *parents, name in fields[-1:]:
            world, plan = make(), only(INIT, step)
            live = part = dict(world.api.get(*object_key(obj)) or {})
            owned = below = dict[str, Any]()
            for parent in parents:
                part, below = part[parent], below.setdefault(f"f:{parent}", {})
            if is_removed:
                del part[name]
            else:
                part[name], below[f"f:{name}"] = part[name] * 2, {}
                live["metadata"]["managedFields"] = [{"manager": "kubectl-edit", "fieldsV1": owned}]
            stored = copy.deepcopy(world.api.put(live))
            text = f"{describe_object(obj)} was edited outside of kubeboot ({'.'.join((*parents, name))}"
            assert text in look(world, plan)[step].summary
            (warning,) = (warning for warning in warnings_of(world, plan) if text in warning)
            assert yaml_text.load(copy_named_in(world, warning)) == stored
            reported += 1
    assert reported > 30


@every(
    ("path", "place"),
    (
        (containerd.CONFIG, "/etc/containerd/conf.d/"),
        ("/var/lib/kubelet/config.yaml", "`kubelet`"),
        ("/etc/systemd/system/kubelet.service", "systemctl edit kubelet.service"),
        ("/etc/systemd/system/kubelet.service.d/10-kubeadm.conf", "kubelet.service.d/50-local.conf"),
        ("/etc/kubernetes/manifests/kube-scheduler.yaml", "`scheduler` or `patches`"),
    ),
)
def test_the_warning_names_the_right_place_for_the_setting(path: str, place: str) -> None:
    world = after(INIT)()
    change(world, path, data=world.host.files[path].data + EDIT)
    (warning,) = warnings_of(world, only(INIT, products.files(INIT)[path]))
    assert place in warning


def test_a_changed_mode_and_a_masked_unit_are_reported() -> None:
    world, unit = after(INIT)(), "/etc/systemd/system/kubeboot-etcd-snapshot.timer"
    change(world, "/etc/kubernetes/admin.conf", mode=0o644)
    world.host.symlink(unit, "/dev/null")
    masked, mode = sorted(warnings_of(world, INIT.steps))
    assert f"{unit} was replaced by a link to /dev/null" in masked
    assert "the mode of /etc/kubernetes/admin.conf was changed to 0644" in mode


def test_a_configuration_change_is_not_a_manual_edit() -> None:
    world, events = made_with({}), list[Event]()
    type_init(
        world, "kubelet: {maxPods: 99}\napiServer: {certSANs: [k8s.example]}\ndns: {replicas: 3}", events
    )
    assert b"maxPods: 99" in world.host.files["/var/lib/kubelet/config.yaml"].data
    assert [event for event in events if isinstance(event, Notice) and "overwrites" in event.message] == []
    assert world.host.stat(COPIES_DIR) is None


def test_a_new_field_of_an_object_is_not_a_manual_edit() -> None:
    world, obj = after(INIT)(), products.objects(INIT)["dns/configmap-coredns"]
    step = ensure_object({**obj, "data": {**obj["data"], "new": "field"}})
    assert warnings_of(world, Plan("init", "", (step,))) == []


@pytest.mark.parametrize("base", [b"    timeout check 1s\n", b"    timeout check 30s\n"])
def test_changes_by_the_timers_are_not_manual_edits(base: bytes) -> None:
    config, certificate = "/etc/kubernetes/haproxy/haproxy.cfg", "/etc/kubernetes/pki/apiserver.crt"
    servers = next(step for step in INIT.steps.steps if isinstance(step, haproxy.EnsureServers))
    lists = (
        haproxy.render_servers(servers.node, servers.backends, more) for more in ((), ["[fd00::2]:6443"])
    )
    assert len({fingerprints.of_content(config, haproxy.with_servers(base, text)) for text in lists}) == 1
    first, renewed, other = (
        fingerprints.of_content(certificate, tls.issued.__wrapped__(tls.authority(), "api", name).certificate)
        for name in ("a.example", "a.example", "b.example")
    )
    assert first == renewed != other


def config_plan(text: str) -> Plan:
    step = EnsureFile(id="a/b", title="Write", on="cp-1", path=containerd.CONFIG, data=text.encode())
    return Plan("init", "", (step,))


def test_a_write_by_a_killed_run_is_not_a_manual_edit() -> None:
    world = after(INIT)()
    warnings_of(world, config_plan("a = 1\n"))
    *kept, last = (world.host.read(journal.PATH) or b"").splitlines(keepends=True)
    assert "wrote" in json.loads(last)
    change(world, journal.PATH, data=b"".join(kept))
    assert warnings_of(world, config_plan("a = 2\n")) == []


def of_an_earlier_version() -> World:
    world = after(INIT)()
    lines = (world.host.read(journal.PATH) or b"").splitlines(keepends=True)
    change(world, journal.PATH, data=b"".join(line for line in lines if "wrote" not in json.loads(line)))
    return world


def test_without_a_record_lost_settings_are_reported_and_new_versions_are_not() -> None:
    world = of_an_earlier_version()
    text = world.host.files[containerd.CONFIG].data.decode()
    assert warnings_of(world, config_plan(text.replace("sandbox = '", "sandbox = 'new"))) == []
    world = of_an_earlier_version()
    change(world, containerd.CONFIG, data=f"{text}[debug]\n".encode())
    (warning,) = warnings_of(world, config_plan(text))
    assert "conf.d" in warning and copy_named_in(world, warning).endswith(b"[debug]\n")


@pytest.mark.parametrize(("names", "is_edit"), [("cp-1 localhost", False), ("cp-1 mine", True)])
def test_an_earlier_list_of_the_approver_is_an_edit_only_if_an_item_is_lost(
    names: str, is_edit: bool
) -> None:
    host, path = FakeHost(), "/etc/systemd/system/kubeboot-approver.service"
    line = 'Environment="KUBEBOOT_APPROVER_RESERVED={}"\n'
    host.write(path, line.format(names).encode())
    new = line.format("::1 localhost cp-1").encode()
    assert (unrecorded_files.find_edit(host, path, new) is not None) is is_edit


@pytest.mark.parametrize(("page", "is_edit"), [("serving", False), ("mine", True)])
def test_the_earlier_health_check_of_keepalived_is_not_an_edit(page: str, is_edit: bool) -> None:
    host, path = FakeHost(), "/etc/kubernetes/keepalived/keepalived.conf"
    host.write(path, f'    script "/usr/bin/wget -q -O /dev/null http://127.0.0.1:8444/{page}"\n'.encode())
    assert (unrecorded_files.find_edit(host, path, b"") is not None) is is_edit


def test_a_run_records_the_unchanged_files_of_an_earlier_version() -> None:
    world = of_an_earlier_version()
    assert warnings_of(world, INIT.steps) == []
    change(world, "/opt/cni/bin/bridge", data=b"another version")
    (warning,) = warnings_of(world, INIT.steps)
    assert copy_named_in(world, warning) == b"another version"


def edit_and_revert(world: World, replicas: int, revision: int) -> str:
    """Scale CoreDNS as another program would, and return the warning of the run that reverts it."""
    step, obj = next(item for item in products.objects(INIT).items() if item[1]["kind"] == "Deployment")
    live: Any = world.api.get(*object_key(obj))
    live["spec"]["replicas"], live["status"] = replicas, {"observedGeneration": revision}
    live["metadata"].setdefault("annotations", {})["deployment.kubernetes.io/revision"] = str(revision)
    live["metadata"]["managedFields"] = [{"manager": "scaler", "fieldsV1": {"f:spec": {"f:replicas": {}}}}]
    world.api.put(live)
    (warning,) = warnings_of(world, only(INIT, step))
    return warning


def test_a_repeated_edit_of_an_object_has_one_copy() -> None:
    world = after(INIT)()
    assert len({edit_and_revert(world, 7, revision) for revision in range(3)}) == 1
    assert len(world.host.listdir(COPIES_DIR)) == 1


def test_only_the_newest_copies_of_each_file_and_object_are_kept() -> None:
    world, warnings = after(INIT)(), list[str]()
    own = f"{COPIES_DIR}/etc_containerd_config.toml.0123abcd"
    world.host.write(own, b"not saved by these runs")
    for number in (10, 11, 12, 13, 14, 10, 15, 16):
        change(world, containerd.CONFIG, data=f"a = {number}\n".encode())
        warnings += (*warnings_of(world, config_plan("a = 1\n")), edit_and_revert(world, number, number))
    assert len({copy_named_in(world, warning) for warning in warnings[-10:]}) == 10
    assert len(world.host.listdir(COPIES_DIR)) == 11 and own in world.host.files


@every("is_resumed", (True, False))
def test_an_edit_survives_a_pause_and_is_reported_when_it_is_overwritten(is_resumed: bool) -> None:
    world, path = after(INIT)(), api_server_pause.MANIFEST
    edited = world.host.files[path].data + EDIT
    change(world, path, data=edited)
    reboot: Any = SimpleNamespace(is_current=lambda host: False)
    stop = api_server_pause.StopApiServer(id="os/stop", title="Stop", on="cp-1", replaced=(reboot,))
    resume = api_server_pause.ResumeApiServer(id="os/resume", title="Start", on="cp-1")
    assert warnings_of(world, Plan("os", "", (stop,))) == []
    if is_resumed:
        assert warnings_of(world, Plan("os", "", (resume,))) == []
        assert (world.host.read(path), world.host.listdir(COPIES_DIR)) == (edited, ())
    (warning,) = warnings_of(world, only(INIT, products.files(INIT)[path]))
    assert f"{path} was edited" in warning and copy_named_in(world, warning) == edited
    assert len(world.host.listdir(COPIES_DIR)) == 1
