"""A check has the same result, whichever file, drop-in or variable sets the value that it reads."""

from __future__ import annotations

import dataclasses
import itertools
from unittest import mock

import pytest

from kubeboot.components.effective import containerd, kubelet, static_pods
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config import component_schema
from kubeboot.config.node import Role
from kubeboot.config.spec import Argument, Containerd, NodeOptions
from kubeboot.host.model import Process, Unit
from kubeboot.preflight.model import Finding
from tests.every import every
from tests.preflight import seeds
from tests.preflight.seeds import Seed, Stage, all_of, put

pytestmark = pytest.mark.sim

DROP_IN = "/etc/systemd/system/kubelet.service.d/90-own.conf"
RUNTIME_DROP_IN = "/etc/systemd/system/containerd.service.d/proxy.conf"
PROXY = "http://user:secret@192.0.2.3:3128"
FLAG_FILES = {
    "/etc/default/kubelet": "KUBELET_EXTRA_ARGS={}\n",
    "/etc/sysconfig/kubelet": 'KUBELET_EXTRA_ARGS="--v=2 \\\n {}"\n',
    "/etc/own.env": "KUBELET_EXTRA_ARGS='{}'\n",
    DROP_IN: '[Service]\nEnvironment="KUBELET_EXTRA_ARGS={}"\n',
    DROP_IN.replace("/etc", "/run"): "[Service]\nExecStart=\nExecStart=kubelet $KUBELET_KUBEADM_ARGS {}\n",
}
OVERRIDES = {
    "--node-ip=192.0.2.77": "node-ip",
    "--node_ip 192.0.2.77": "node-ip",
    "--hostname-override=other": "hostname-override",
    "--cluster-dns=10.0.0.10": "cluster-dns",
    "--rotate-certificates=false": "rotate-certificates",
    "--port=1": "port",
}


def find(prefix: str, *changes: Seed) -> list[Finding]:
    """Return a member's findings whose names have this prefix."""
    stage = Stage(seeds.fit(), touched=True)
    put(kubelet_service.FLAGS, 'KUBELET_KUBEADM_ARGS="--node-ip=192.0.2.11"\n')(stage)
    put(DROP_IN.replace("90", "80"), "[Service]\nEnvironmentFile=-/etc/own.env\n")(stage)
    all_of(*changes)(stage)
    return [each for each in stage.findings() if each.name.startswith(prefix)]


def flags_in(path: str, flags: str) -> Seed:
    return put(path, FLAG_FILES[path].format(flags))


def running(name: str, *arguments: str, **environment: str) -> Seed:
    def seed(stage: Stage) -> None:
        unit = Unit(f"{name}.service", True, "active", pid=77, environment=environment)
        stage.host.systemd.units[unit.name] = unit
        stage.host.process_table[77] = Process(77, name, cmdline=(name, *arguments))

    return seed


def shell(**variables: str) -> Seed:
    return lambda stage: setattr(stage, "environ", variables)


def test_the_kubelet_has_every_flag_and_field_in_the_table() -> None:
    schema = component_schema.for_version("")
    for field, flag in kubelet.FLAG_OF.items():
        assert flag.removeprefix("--") in schema.flags["kubelet"]
        assert field.partition(".")[0] in schema.types["KubeletConfiguration"]


@every("case", list(itertools.product(FLAG_FILES, OVERRIDES)), ids=" ".join)
def test_an_override_is_reported_with_its_file(case: tuple[str, str]) -> None:
    (found,) = find("KubeletOverride", flags_in(*case))
    assert found.name == f"KubeletOverride-{OVERRIDES[case[1]]}" and f"from {case[0]}," in found.hint


def test_a_flag_that_changes_nothing_is_accepted() -> None:
    same = "--node-ip=192.0.2.11 --hostname-override=CP-1 --port=10250 --rotate-certificates"
    for flags in (same, "--node-ip=0.0.0.0 --hostname-override=%H --cluster-dns=10.96.0.10"):
        assert not find("KubeletOverride", flags_in(DROP_IN, flags))


def test_a_removed_flag_stays_in_effect_until_a_restart() -> None:
    (found,) = find("KubeletOverride", running("kubelet", "--node-ip=192.0.2.11", "--node-ip=192.0.2.77"))
    assert found.hint == "systemctl daemon-reload && systemctl restart kubelet"
    assert not find("KubeletOverride", running("kubelet", "--node-ip=192.0.2.77")), "the machine is moving"


def test_swap_follows_the_kubelets_order_of_precedence() -> None:
    swap, in_config = seeds.facts(swap=("/swapfile",)), seeds.spec(kubelet={"failSwapOn": False})
    drop_in = put(f"{kubelet_service.CONFIG_DIR}/own/swap.conf", '{"failSwapOn": false}')
    as_argument = seeds.spec(
        node=NodeOptions(kubelet_extra_args=(Argument(name="fail-swap-on", value="false"),))
    )
    assert find("Swap", swap)
    for path in FLAG_FILES:
        assert not find("Swap", swap, flags_in(path, "--fail-swap-on=0"))
    for allowed in (in_config, drop_in, as_argument):
        assert not find("Swap", swap, allowed)
        assert find("Swap", swap, allowed, flags_in(DROP_IN, "--fail-swap-on"))


@pytest.mark.parametrize("is_managed", [False, True])
@pytest.mark.parametrize("role", ["worker", "etcd", "load_balancer"])
def test_a_standalone_kubelet_has_neither_a_nodes_settings_nor_its_pods(role: Role, is_managed: bool) -> None:
    stage = Stage(seeds.fit(), role=role, touched=is_managed)
    vars(stage.host).update(free=12 << 30, size=100 << 30)
    seeds.facts(swap=("/swapfile",), nameservers=())(stage)
    seeds.spec(kubelet={"failSwapOn": False})(stage)
    expected = {"DiskPressure-var-lib-containerd", "ResolverEmpty"} if role == "worker" else {"Swap"}
    assert {each.name for each in stage.findings()} == expected


def test_a_runtime_without_the_machines_proxy_is_reported() -> None:
    for proxy in (shell(https_proxy=PROXY), put("/etc/environment", f"https_proxy={PROXY}\n")):
        (found,) = find("ProxyRuntime", proxy)
        assert "containerd.httpsProxy" in found.hint and "secret" not in found.message + found.hint
        for passed_on in (
            seeds.spec(containerd=Containerd(https_proxy="http://192.0.2.3:3128")),
            put(RUNTIME_DROP_IN, f"[Service]\nEnvironment=https_proxy={PROXY}\n"),
            running("containerd", HTTPS_PROXY=PROXY),
        ):
            assert not find("ProxyRuntime", proxy, passed_on)


def test_the_printed_exemptions_have_both_spellings_and_the_endpoint() -> None:
    named, given = (
        seeds.spec(control_plane_endpoint="api.test"),
        {"https_proxy": PROXY, "no_proxy": "own.test"},
    )
    (found,) = find("ProxyBypass", named, shell(**given))
    exported = dict(word.split("=") for word in found.hint.split()[1:])
    assert {"own.test", "api.test"} <= set(exported["no_proxy"].split(","))
    assert not find("ProxyBypass", named, shell(**given | exported))
    assert find("ProxyBypass", named, shell(**given, NO_PROXY=exported["NO_PROXY"]))


def test_the_proxy_of_a_service_is_read_from_all_its_sources() -> None:
    proxy = put("/etc/own.env", f"HTTPS_PROXY={PROXY}\n")
    assert ">> /etc/own.env" in find("ProxyUnit", proxy)[0].hint
    assert not find("ProxyUnit", proxy, put(DROP_IN, "[Service]\nEnvironment=no_proxy=*\n"))
    assert "restart containerd" in find("ProxyUnit", running("containerd", https_proxy=PROXY))[0].hint


def test_the_running_containerd_reads_its_own_file() -> None:
    stage = Stage(seeds.fit())
    running("containerd", "-c", "/srv/own.toml")(stage)
    with mock.patch.object(stage.host, "runtime_config_of", return_value="version = 3") as dump:
        assert containerd.read_config(stage.host, is_installed=True) == {"version": 3}
    dump.assert_called_once_with("/proc/77/exe", "/srv/own.toml")


def test_a_static_pod_has_the_flags_of_its_process_and_not_those_of_a_workload() -> None:
    host = seeds.fit()
    workload = Process(5, "etcd", "/kubepods.slice/pod12345678_1234", ("etcd", "--name=shop"))
    host.process_table[5] = workload
    assert static_pods.read_flags(host, "etcd") == {}
    host.process_table[5] = dataclasses.replace(workload, cgroup=f"/kubepods.slice/pod{'a' * 32}")
    assert static_pods.read_flags(host, "etcd") == {"name": "shop"}
