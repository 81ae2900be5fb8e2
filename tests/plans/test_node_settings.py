"""Which address, name and resolver a machine gets."""

from __future__ import annotations

import pytest

from kubeboot.base import errors
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config.spec import ClusterSpec, Networking, NodeOptions
from kubeboot.host.model import Facts, Nic, parse_facts
from kubeboot.plans import node_settings

LAN = Nic("eth1", ("192.168.56.10/24", "fd00::10/64"))
NAT = Nic("eth0", ("10.0.2.15/24",))


def facts(**changes: object) -> Facts:
    base: dict[str, object] = {
        "hostname": "cp-1",
        "nics": (LAN,),
        "default_nic": "eth1",
        "default_source": "192.168.56.10",
        "nameservers": ("192.168.56.1",),
    }
    return Facts(**(base | changes))  # type: ignore[arg-type]


def test_the_default_address_is_the_source_of_the_default_route() -> None:
    assert node_settings.default_address(facts()) == "192.168.56.10"


def test_the_machines_cpus_are_known_to_its_steps() -> None:
    assert node_settings.derive(ClusterSpec(), facts(cpus=12), "worker").cpus == 12


def test_the_vagrant_nat_nic_is_skipped_if_there_is_one_other_nic() -> None:
    classic = facts(nics=(NAT, LAN), default_nic="eth0", default_source="10.0.2.15")
    assert node_settings.default_address(classic) == "192.168.56.10"


def test_a_nat_nic_is_used_if_it_is_the_only_nic() -> None:
    assert (
        node_settings.default_address(facts(nics=(NAT,), default_nic="eth0", default_source="10.0.2.15"))
        == "10.0.2.15"
    )


def test_the_docker_bridge_is_not_a_candidate() -> None:
    bridge = Nic("docker0", ("172.17.0.1/16",))
    classic = facts(nics=(NAT, bridge, LAN), default_nic="eth0", default_source="10.0.2.15")
    assert node_settings.default_address(classic) == "192.168.56.10"


def test_an_address_in_the_pod_or_service_range_is_not_a_candidate() -> None:
    leftover = (Nic("m0", ("10.96.3.1/24",)), Nic("m1", ("10.244.1.1/24", "fe80::1/64")))
    classic = facts(nics=(*leftover, NAT, LAN), default_nic="eth0", default_source="10.0.2.15")
    assert node_settings.derive(ClusterSpec(), classic, "control_plane").address == "192.168.56.10"


def test_several_candidates_require_an_explicit_address() -> None:
    third = Nic("eth2", ("10.1.0.5/16",))
    with pytest.raises(errors.PreflightFailed) as caught:
        node_settings.default_address(
            facts(nics=(NAT, LAN, third), default_nic="eth0", default_source="10.0.2.15")
        )
    assert "192.168.56.10 (eth1), 10.1.0.5 (eth2)" in caught.value.message
    assert "--apiserver-advertise-address 192.168.56.10" in (caught.value.hint or "")


def test_without_a_default_route_the_only_candidate_address_is_used() -> None:
    assert (
        node_settings.default_address(facts(nics=(NAT, LAN), default_source="", default_nic=""))
        == "192.168.56.10"
    )


@pytest.mark.parametrize(
    ("nics", "hint"), [((), "ADDRESS"), ((NAT, LAN, Nic("eth2", ("10.1.0.5/16",))), "192.168.56.10")]
)
def test_preflight_fails_without_a_default_route_and_a_single_candidate(
    nics: tuple[Nic, ...], hint: str
) -> None:
    with pytest.raises(errors.PreflightFailed, match="no default route") as caught:
        node_settings.default_address(facts(nics=nics, default_source="", default_nic=""))
    assert (caught.value.hint or "").endswith(hint)


@pytest.mark.parametrize(("wanted", "name"), [("cp-1", "cp-1"), ("CP-1.Lab", "cp-1.lab")])
def test_names_are_lower_cased(wanted: str, name: str) -> None:
    assert node_settings.valid_node_name(wanted) == name


@pytest.mark.parametrize(("wanted", "better"), [("my_host", "my-host"), ("-x-", "x"), ("ü", "node-1")])
def test_an_invalid_name_is_rejected_with_a_suggestion(wanted: str, better: str) -> None:
    with pytest.raises(errors.ConfigInvalid) as caught:
        node_settings.valid_node_name(wanted)
    assert caught.value.hint == f"set a valid name with --node-name {better}"


@pytest.mark.parametrize(
    ("nameservers", "resolved", "expected"),
    [
        (("192.168.56.1",), (), ("/etc/resolv.conf", ())),
        (("127.0.0.53",), ("9.9.9.9",), (node_settings.RESOLVED_RESOLV_CONF, ())),
        (("127.0.0.11",), (), (node_settings.OWN_RESOLV_CONF, ("192.168.56.10",))),
        (("127.0.0.1", "10.0.0.1"), (), (node_settings.OWN_RESOLV_CONF, ("10.0.0.1",))),
        ((), (), (node_settings.OWN_RESOLV_CONF, ("192.168.56.10",))),
        (("fe80::1%eth1",), (), (node_settings.OWN_RESOLV_CONF, ("192.168.56.10",))),
        (("FE80::1%eth1", "10.0.0.1"), (), (node_settings.OWN_RESOLV_CONF, ("10.0.0.1",))),
        (("127.0.0.53",), ("fe80::1%eth1", "10.0.0.1"), (node_settings.OWN_RESOLV_CONF, ("10.0.0.1",))),
        (("169.254.169.253",), (), ("/etc/resolv.conf", ())),
    ],
)
def test_pods_never_inherit_a_loopback_resolver(
    nameservers: tuple[str, ...], resolved: tuple[str, ...], expected: tuple[str, tuple[str, ...]]
) -> None:
    found = node_settings.choose_resolv_conf(
        facts(nameservers=nameservers, resolved_nameservers=resolved), "192.168.56.10"
    )
    assert found == expected


def test_the_pods_own_resolver_file_keeps_search_and_options() -> None:
    lines = ("search corp.example", "options ndots:2")
    found = node_settings.derive(
        ClusterSpec(), facts(nameservers=("127.0.0.1", "10.0.0.2"), resolver_options=lines), "worker"
    )
    text = "nameserver 10.0.0.2\nsearch corp.example\noptions ndots:2\n"
    assert kubelet_service.resolv_conf(found) == text
    good = node_settings.derive(
        ClusterSpec(), facts(nameservers=("10.0.0.2",), resolver_options=lines), "worker"
    )
    assert kubelet_service.resolv_conf(good) == ""


MIXED = Nic("eth0", ("192.0.2.11/24", "2001:db8::5/64"))


def test_an_ipv6_only_default_route_does_not_count_for_ipv4_services() -> None:
    said = b"""hostname=a
nic=2: eth0    inet 192.0.2.11/24 scope global eth0
nic=2: eth0    inet6 2001:db8::5/64 scope global
default=default via fe80::1 dev eth0 proto ra metric 1024 pref medium
end=1
"""
    found = parse_facts(said)
    assert found.nics == (MIXED,)
    assert found.default_route(4) == ("", "")
    assert found.default_route(6) == ("eth0", "2001:db8::5")
    chosen = node_settings.derive(ClusterSpec(), found, "control_plane")
    assert (chosen.address, chosen.has_default_route) == ("192.0.2.11", False)
    services = Networking(service_subnet="fd01::/108", pod_subnet="fd02::/56")
    other = node_settings.derive(ClusterSpec(networking=services), found, "control_plane")
    assert (other.address, other.has_default_route) == ("2001:db8::5", True)


def test_point_to_point_addresses_have_a_prefix_length_like_all_others() -> None:
    said = b"""hostname=a
nic=3: tun0    inet 10.8.0.2 peer 10.8.0.1/32 scope global tun0
nic=3: tun0    inet6 fd08::2 peer fd08::1/128 scope global
end=1
"""
    assert parse_facts(said).nics == (Nic("tun0", ("10.8.0.2/32", "fd08::2/128")),)


def test_a_control_plane_is_tainted_except_in_a_single_node_cluster() -> None:
    spec = ClusterSpec()
    assert node_settings.derive(spec, facts(), "control_plane").taints == (node_settings.CONTROL_PLANE_TAINT,)
    assert (
        node_settings.derive(spec.model_copy(update={"single": True}), facts(), "control_plane").taints == ()
    )
    assert node_settings.derive(spec, facts(), "worker").taints == ()


def test_the_interface_is_the_one_that_has_the_address() -> None:
    spec = ClusterSpec(node=NodeOptions(advertise_address="10.0.2.15"))
    found = node_settings.derive(spec, facts(nics=(NAT, LAN)), "worker", "192.168.56.10")
    assert (found.address, found.interface) == ("10.0.2.15", "eth0")


def test_services_are_reached_from_an_address_that_pods_can_reply_to() -> None:
    """kube-proxy masquerades the source address of a NAT interface only if it knows the pod CIDR."""
    facts = Facts(
        "cp-1",
        nics=(Nic("eth0", ("10.0.2.15/24",)), Nic("eth1", ("192.168.56.11/24",))),
        default_nic="eth0",
        default_source="10.0.2.15",
    )
    for networking, has_source in (
        (Networking(), True),
        (Networking(pod_network="none"), False),
        (Networking(pod_network="none", pod_subnet="10.9.0.0/16"), True),
    ):
        spec = ClusterSpec(networking=networking, node=NodeOptions(advertise_address="192.168.56.11"))
        assert node_settings.derive(spec, facts, "worker").has_default_route is has_source
