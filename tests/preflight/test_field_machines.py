"""Machines of running clusters, as other installers and addons leave them."""

from __future__ import annotations

import random

import pytest

from kubeboot.components.node import kernel
from kubeboot.config.spec import ApiServer, Argument, Etcd, ExternalEtcd, HostPathMount
from kubeboot.host.model import Nic
from tests.preflight import seeds
from tests.preflight.seeds import FIT, Seed, Stage

pytestmark = pytest.mark.sim


def machine(*seeded: Seed, is_running: bool = True) -> Stage:
    stage = Stage(seeds.fit(), role="worker", touched=is_running)
    seeds.all_of(seeds.facts(joined=is_running), *seeded)(stage)
    return stage


def errors(stage: Stage, *ignored: str) -> set[str]:
    return {each.name for each in stage.findings(frozenset(ignored)) if each.level == "error"}


def with_link(name: str) -> Seed:
    return seeds.facts(nics=(*FIT.nics, Nic(name, ("10.96.0.10/32",))))


def external_etcd(host: str) -> Seed:
    return seeds.spec(etcd=Etcd(external=ExternalEtcd(endpoints=(f"https://{host}:2379",))))


@pytest.mark.parametrize("link", ["kube-ipvs0", "nodelocaldns", "kube-dummy-if"])
def test_service_addresses_on_a_dummy_interface_are_not_an_overlap(link: str) -> None:
    assert errors(machine(with_link(link))) == set()


def test_a_cluster_node_may_use_the_cluster_dns_as_its_resolver() -> None:
    resolver = seeds.facts(nameservers=("10.96.0.10", "192.0.2.53"))
    assert errors(machine(resolver)) == set()
    assert errors(machine(resolver, is_running=False)) == {"ResolverOverlap"}


def test_the_hint_for_a_running_cluster_does_not_suggest_other_subnets() -> None:
    [found] = (each for each in machine(with_link("eth1")).findings() if each.name == "CIDROverlap")
    assert "give eth1 another network" in found.hint and "--service-cidr" not in found.hint


def test_an_external_etcd_may_run_as_a_service_on_the_machine() -> None:
    service = seeds.run("etcd.service")
    assert errors(machine(service, external_etcd("etcd.example.org"))) == set()
    assert errors(machine(service, external_etcd("192.0.2.11"), is_running=False)) == set()
    assert errors(machine(service, external_etcd("192.0.2.99"), is_running=False)) == {"Service-etcd"}
    assert errors(machine(service)) == {"Service-etcd"}


def test_no_error_hides_another_whether_it_is_ignored_or_not() -> None:
    faults = {
        "Service-etcd": seeds.run("etcd.service"),
        "Service-k3s": seeds.run("k3s.service"),
        "Service-crio": seeds.run("crio.service"),
        "CIDROverlap": with_link("eth1"),
        "FileAvailable--etc-kubernetes-manifests-a.bak": seeds.put("/etc/kubernetes/manifests/a.bak"),
    }
    draw = random.Random(16)  # noqa: S311 - test data
    for _ in range(12):
        present = draw.sample(sorted(faults), 3)
        ignored = draw.sample(present, draw.randrange(3))
        assert errors(machine(*(faults[name] for name in present)), *ignored) == {*present} - {*ignored}


@pytest.mark.parametrize("flag", ["encryption-provider-config", "audit-policy-file"])
def test_a_control_plane_does_not_join_without_the_files_of_adopted_volumes(flag: str) -> None:
    volume = HostPathMount(name="own", host_path="/srv", mount_path="/own", path_type="DirectoryOrCreate")
    server = ApiServer(extra_args=(Argument(name=flag, value="/own/a.yaml"),), extra_volumes=(volume,))
    joining = machine(seeds.spec(api_server=server), seeds.cluster("control_plane"), is_running=False)
    assert errors(joining) == {"ConfiguredPath-srv-a.yaml"}
    seeds.put("/srv/a.yaml")(joining)
    assert errors(joining) == set()


def test_a_machine_with_cilium_has_no_findings_and_keeps_its_sysctls() -> None:
    """The interfaces and the sysctl file are those of Cilium 1.20 (tools/sysctlfix)."""
    keys = ("-net.ipv4.conf.lxc*", "-net.ipv4.conf.cilium_*", "net.ipv4.conf.all")
    stage = machine(
        seeds.spec(networking={"pod_network": "none", "kube_proxy": False}),
        seeds.put("/etc/sysctl.d/99-zzz-override_cilium.conf", "".join(f"{k}.rp_filter = 0\n" for k in keys)),
        seeds.put("/etc/cni/net.d/05-cilium.conflist", '{"plugins": [{"type": "cilium-cni"}]}'),
        seeds.put("/proc/net/route", "Iface\ncilium_host 0001F40A 0700F40A 0003 0 0 0 00FFFFFF\n"),
        seeds.facts(nics=(*FIT.nics, Nic("cilium_host", ("10.244.0.7/32",)))),
        *map(seeds.link, ("cilium_host", "cilium_net", "cilium_vxlan", "lxc_health")),
    )
    assert stage.findings() == ()
    assert "rp_filter" not in str(kernel.settings(stage.spec, 2))
