"""haproxy for nodes joined by other tools: its objects, its servers, and its script, run by a real sh."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.artifacts.api import Catalog, Image
from kubeboot.base import yaml_text
from kubeboot.components.kubelet import config
from kubeboot.components.load_balancer import haproxy, haproxy_kubeadm_nodes
from kubeboot.components.node.node_registration import MarkNode
from kubeboot.components.upgrade.held_pods import ReplaceHeldPods
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, LoadBalancer
from kubeboot.engine import plan
from kubeboot.engine.step import Drift, Later, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.pki import sealed
from kubeboot.plans import up
from tests.fakes.addons import addon_objects, addon_steps
from tests.fakes.api import Change, FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

pytestmark = pytest.mark.sim

SPEC = ClusterSpec()
FIRST = NodeSettings("cp-1", "192.0.2.11", "control_plane")
SECOND = NodeSettings("cp-2", "fd00::12", "control_plane")
CATALOG = Catalog("v1.37.3", "amd64", (), (Image("haproxy", "example.org/haproxy:1", "sha256:0"),))
SCRIPT = Path(__file__).parents[3] / "templates" / "haproxy" / "follow.sh"
CONFIG_MAP = f"ConfigMap kube-system/{haproxy_kubeadm_nodes.NAME}"


def bring_about(steps: tuple[Step, ...], api: FakeApi) -> None:
    do = Target(FakeHost(), api)
    for step in steps:
        assert isinstance(step.check(do.view, Values()), Drift), step.id
        step.apply(do, Values())
        assert step.check(do.view, Values()) == Ok(), step.id


def servers(api: FakeApi) -> dict[str, str]:
    found = api.get("v1", "ConfigMap", haproxy_kubeadm_nodes.NAME, "kube-system")
    assert found is not None
    return {key: text.strip() for key, text in found["data"].items() if key.endswith(".server")}


def daemon_set(spec: ClusterSpec = SPEC) -> Object:
    return addon_objects("haproxy", spec, "example.org/haproxy:1")[1]


def test_each_control_plane_adds_and_removes_its_own_server_line() -> None:
    api = FakeApi()
    steps = (s for s in addon_steps(SPEC, FIRST, CATALOG, "haproxy") if not isinstance(s, ReplaceHeldPods))
    bring_about(tuple(sorted(steps, key=lambda step: len(step.requires))), api)
    bring_about(haproxy_kubeadm_nodes.server_steps(SPEC, SECOND), api)
    assert servers(api) == {
        "cp-1.server": "server 192.0.2.11:6443 192.0.2.11:6443",
        "cp-2.server": "server fd00::12:6443 [fd00::12]:6443",
    }
    for step in addon_steps(SPEC, FIRST, CATALOG, "haproxy"):
        assert step.check(Target(FakeHost(), api).view, Values()) == Ok(), f"{step.id}: a second run changes"
    bring_about((haproxy_kubeadm_nodes.remove_server_step("leave", "cp-1", frozenset()),), api)
    assert list(servers(api)) == ["cp-2.server"]


CLUSTER = ClusterFacts(b"", SPEC, yaml_text.dump({"kind": "K"}), (("192.0.2.11", 6443),), "v1.37.3")
GIVEN = dict.fromkeys(sealed.FILES.values(), b"x")


def test_up_registers_every_control_plane_and_plans_the_objects_and_node_labels() -> None:
    for lead, objects in ((True, 2), (False, 0)):
        made = up.plan_control_plane(
            SPEC, SECOND, FakeSource(), CLUSTER, GIVEN, lead=lead, has_api_server=False
        )
        plan.predecessors(made)
        ours = [step.id for step in made.steps if step.id.endswith(haproxy_kubeadm_nodes.NAME)]
        assert len(ours) == objects and haproxy_kubeadm_nodes.SERVER in {step.id for step in made.steps}
    worker = NodeSettings("worker-1", "192.0.2.21", "worker")
    mark = next(
        s for s in up.plan_worker(SPEC, worker, FakeSource(), CLUSTER).steps if isinstance(s, MarkNode)
    )
    assert mark.labels == (config.LOCAL_LB,)


def test_the_daemon_set_is_created_only_after_a_server_is_registered() -> None:
    made = {step.id: step for step in addon_steps(SPEC, FIRST, CATALOG, "haproxy")}
    assert haproxy_kubeadm_nodes.SERVER in made["load-balancer/daemonset-kubeboot-local-lb"].requires
    assert "load-balancer/configmap-kubeboot-local-lb" in made[haproxy_kubeadm_nodes.SERVER].requires


def test_a_joining_control_plane_creates_the_config_map_if_it_is_missing() -> None:
    api = FakeApi()
    bring_about(haproxy_kubeadm_nodes.server_steps(SPEC, FIRST), api)
    assert api.changes == [Change("create", CONFIG_MAP)]


def test_removing_a_server_does_nothing_for_a_worker_or_without_the_config_map() -> None:
    step = haproxy_kubeadm_nodes.remove_server_step("remove", "worker-1", frozenset())
    with_others = FakeApi()
    bring_about(haproxy_kubeadm_nodes.server_steps(SPEC, FIRST), with_others)
    for api in (FakeApi(), with_others):
        assert step.check(Target(FakeHost(), api).view, Values()) == Ok()


def test_the_step_is_deferred_while_the_api_is_unavailable() -> None:
    api = FakeApi()
    api.unavailable = "connection refused"
    (step,) = haproxy_kubeadm_nodes.server_steps(SPEC, FIRST)
    assert isinstance(step.check(Target(FakeHost(), api).view, Values()), Later)


@pytest.mark.parametrize("mode", ["machines", "external"])
def test_there_are_no_steps_when_kube_proxy_uses_the_control_plane_endpoint(mode: str) -> None:
    spec = ClusterSpec(
        load_balancer=LoadBalancer.model_validate({"mode": mode}), control_plane_endpoint="k8s.example.test"
    )
    assert (
        addon_steps(spec, FIRST, CATALOG, "haproxy") == haproxy_kubeadm_nodes.server_steps(spec, FIRST) == ()
    )


def test_the_daemon_set_runs_only_on_nodes_without_the_static_pod() -> None:
    pod = daemon_set()["spec"]["template"]["spec"]
    (term,) = pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][
        "nodeSelectorTerms"
    ]
    assert term == {"matchExpressions": [{"key": "kubeboot.io/local-lb", "operator": "DoesNotExist"}]}
    for role in ("control_plane", "worker"):
        ours = NodeSettings("n", "192.0.2.9", role)
        assert config.LOCAL_LB in config.registered_labels(ours)
    assert config.may_register("kubeboot.io/local-lb")
    assert pod["tolerations"] == [{"operator": "Exists"}] and pod["hostNetwork"] is True
    assert pod["priorityClassName"] == "system-node-critical"
    assert pod["automountServiceAccountToken"] is False


def test_the_daemon_set_has_no_more_privileges_than_the_static_pod() -> None:
    worker = NodeSettings("worker-1", "192.0.2.21", "worker")
    static = yaml_text.load(haproxy.pod(SPEC, worker, "example.org/haproxy:1").render(""))["spec"]
    pod = daemon_set()["spec"]["template"]["spec"]
    (ours,), (theirs,) = pod["containers"], static["containers"]
    assert ours["securityContext"] == theirs["securityContext"]
    assert pod["securityContext"] == static["securityContext"]
    for name in ("image", "imagePullPolicy", "resources"):
        assert ours[name] == theirs[name], name
    assert not any("hostPath" in volume for volume in pod["volumes"])


def test_the_daemon_set_uses_the_same_config_as_kubeboot_workers() -> None:
    spec = ClusterSpec(load_balancer=LoadBalancer(port=9443))
    config_map = addon_objects("haproxy", spec)[0]
    worker = NodeSettings("worker-1", "192.0.2.21", "worker")
    assert config_map["data"]["haproxy.base.cfg"] == haproxy.config(spec, worker)
    probe = daemon_set(spec)["spec"]["template"]["spec"]["containers"][0]["livenessProbe"]["httpGet"]
    assert (probe["host"], probe["port"]) == ("127.0.0.1", 9444)


HAPROXY = """#!/bin/sh
config=$4
trap 'cat "$config" >>"$config.read"; echo . >>"$config.read"' USR2
cat "$config" >"$config.read"; echo . >>"$config.read"
while :; do sleep 0.02; done
"""


@pytest.fixture
def place(tmp_path: Path) -> Iterator[Path]:
    """Create the pod's files, and run its script with a fake haproxy that logs each config it reads."""
    for name in ("etc", "run", "bin"):
        (tmp_path / name).mkdir()
    (tmp_path / "bin/haproxy").write_text(HAPROXY)
    (tmp_path / "bin/haproxy").chmod(0o755)
    (tmp_path / "etc/haproxy.base.cfg").write_text("base\n")
    (tmp_path / "etc/cp-1.server").write_text("one\n")
    script = SCRIPT.read_text().replace("/etc/haproxy", f"{tmp_path}/etc").replace("sleep 5", "sleep 0.05")
    script = script.replace("/run/haproxy", f"{tmp_path}/run")
    path = {"PATH": f"{tmp_path}/bin:/usr/bin:/bin"}
    process = subprocess.Popen(["/bin/sh", "-c", script], env=path, start_new_session=True)
    yield tmp_path
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()


ONE = "base\n    default-server fall 10 inter 5s\n"
"""A slow API server stays in use while it is the only one."""


def has_read(place: Path, *configs: str) -> None:
    wanted, read, until = "".join(f"{text}.\n" for text in configs), place / "run/haproxy.cfg.read", 60.0
    began = time.monotonic()
    while (found := read.read_text() if read.exists() else "") != wanted:
        assert time.monotonic() - began < until, found
        time.sleep(0.01)


@pytest.mark.needs("linux")
def test_haproxy_reloads_its_config_when_the_servers_change(place: Path) -> None:
    has_read(place, ONE + "one\n")
    (place / "etc/cp-2.server").write_text("two\n")
    has_read(place, ONE + "one\n", "base\n\none\ntwo\n")
    (place / "etc/cp-1.server").unlink()
    has_read(place, ONE + "one\n", "base\n\none\ntwo\n", ONE + "two\n")


@pytest.mark.needs("linux")
def test_a_partial_config_is_never_loaded(place: Path) -> None:
    has_read(place, ONE + "one\n")
    (place / "etc/haproxy.base.cfg").rename(place / "etc/away")
    (place / "etc/cp-2.server").write_text("two\n")
    time.sleep(0.2)  # several of the script's polling intervals
    (place / "etc/away").rename(place / "etc/haproxy.base.cfg")
    has_read(place, ONE + "one\n", "base\n\none\ntwo\n")


def test_the_config_map_contains_the_script_unchanged() -> None:
    """The script is in the ConfigMap because `$$` would become `$` in a container's command."""
    assert addon_objects("haproxy", SPEC)[0]["data"]["follow.sh"] == SCRIPT.read_text()
