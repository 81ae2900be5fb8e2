"""The rendered haproxy.cfg for a control plane, a worker and IPv6."""

from __future__ import annotations

import dataclasses
import itertools

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, LoadBalancer
from tests.fakes.addons import addon_objects

SPEC = ClusterSpec()
NODE = NodeSettings("cp-2", "10.0.0.12", "control_plane")
WORKER = NodeSettings("w-1", "10.0.0.21", "worker")
BACKENDS = (("cp-1", "10.0.0.11", 6443), ("cp-2", "10.0.0.12", 6443), ("cp-3", "10.0.0.13", 6443))


def config(node: NodeSettings, spec: ClusterSpec = SPEC, backends: object = BACKENDS) -> str:
    servers = haproxy.render_servers(node, backends)  # type: ignore[arg-type]
    return haproxy.with_servers(haproxy.config(spec, node).encode(), servers).decode()


def lines(text: str, word: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.strip().startswith(word + " ")]


def test_a_control_plane_prefers_its_own_api_server() -> None:
    made = config(NODE)
    assert lines(made, "server") == [
        "server 10.0.0.12:6443 10.0.0.12:6443",
        "server 10.0.0.11:6443 10.0.0.11:6443 backup",
        "server 10.0.0.13:6443 10.0.0.13:6443 backup",
    ]
    assert "option allbackups" in made
    assert " inter 1s " in lines(made, "default-server")[0]


def test_a_slow_machine_gives_its_servers_more_time() -> None:
    made = config(dataclasses.replace(NODE, timeout_scale=10))
    assert lines(made, "timeout")[:2] == ["timeout connect 5s", "timeout check 10s"]
    assert " inter 10s fastinter 2500ms downinter 5s " in lines(made, "default-server")[0]
    assert config(dataclasses.replace(NODE, timeout_scale=0.5)) == config(NODE)


@pytest.mark.parametrize("scale", [3, 2.5, 4 / 3])
def test_longer_timeouts_are_kept_without_the_flag_and_grow_with_a_larger_scale(scale: float) -> None:
    slow = haproxy.config(SPEC, dataclasses.replace(NODE, timeout_scale=scale))
    assert haproxy.config(SPEC, NODE, slow.encode()) == slow != haproxy.config(SPEC, NODE)
    slower = dataclasses.replace(NODE, timeout_scale=10)
    assert haproxy.config(SPEC, slower, slow.encode()) == haproxy.config(SPEC, slower)


def test_a_worker_uses_all_api_servers() -> None:
    made = config(WORKER)
    assert [line.split()[-1] for line in lines(made, "server")] == [f"10.0.0.1{n}:6443" for n in (1, 2, 3)]
    assert "allbackups" not in made
    assert " inter 1s fastinter 250ms downinter 500ms " in lines(made, "default-server")[0]


@pytest.mark.parametrize(
    ("node", "bind"),
    [
        (NODE, "*:9443"),
        (WORKER, "127.0.0.1:9443"),
        (dataclasses.replace(NODE, address="fd00::12"), ":::9443 v4v6"),
    ],
)
def test_the_bind_address_depends_on_the_role_and_the_ip_family(node: NodeSettings, bind: str) -> None:
    spec = ClusterSpec(load_balancer=LoadBalancer(port=9443))
    assert lines(config(node, spec), "bind")[0] == f"bind {bind}"


def test_the_health_endpoint_listens_only_on_loopback() -> None:
    assert lines(config(NODE), "bind")[1] == "bind 127.0.0.1:8444"
    assert haproxy.pod(SPEC, NODE, "haproxy").port == haproxy.health_port(SPEC) == 8444


@pytest.mark.parametrize("node", [NODE, WORKER])
def test_haproxy_rejects_connections_without_a_ready_server_and_verifies_health_checks(
    node: NodeSettings,
) -> None:
    made = config(node)
    assert "tcp-request connection reject if { nbsrv(apiservers) eq 0 }" in made
    check = lines(made, "default-server")[0]
    assert "check-ssl check-sni kubernetes verify required verifyhost kubernetes" in check
    assert "ca-file /etc/kubernetes/pki/ca.crt" in check
    assert "on-marked-down shutdown-sessions" in check and "init-addr none" in check and "fall 3" in check
    assert lines(made, "http-check")[0].startswith("http-check send meth GET uri /readyz ")


def test_connections_are_limited_and_may_be_idle_for_hours() -> None:
    made = config(NODE)
    assert lines(made, "maxconn") == ["maxconn 4000"]
    assert lines(made, "fd-hard-limit") == ["fd-hard-limit 8200"]
    timeouts = dict(line.split()[1:] for line in lines(made, "timeout"))
    assert (timeouts["connect"], timeouts["check"], timeouts["tunnel"]) == ("500ms", "1s", "24h")


def test_the_only_api_server_stays_in_use_while_it_is_slow() -> None:
    assert lines(config(NODE, backends=BACKENDS[1:2]), "default-server")[1:] == [
        "default-server fall 10 inter 5s"
    ]
    assert len(lines(config(NODE), "default-server")) == 1


@pytest.mark.parametrize(("scale", "interval"), [(3, "5s"), (5, "5s"), (5.5, "5500ms"), (30, "30s")])
def test_the_only_api_server_never_gets_less_time_than_one_of_several(scale: float, interval: str) -> None:
    """haproxy uses the last `inter`, and aborts a check's handshake after it even with a longer timeout."""
    made = config(dataclasses.replace(NODE, timeout_scale=scale), backends=BACKENDS[1:2])
    words = " ".join(lines(made, "default-server")).split()
    settings = dict(itertools.pairwise(words))
    assert (settings["inter"], settings["fall"]) == (interval, "10")


def test_only_the_address_of_an_ipv6_server_has_brackets() -> None:
    made = config(dataclasses.replace(NODE, address="fd00::12"), backends=(("cp-2", "fd00::12", 6443),))
    assert lines(made, "server") == ["server fd00::12:6443 [fd00::12]:6443"]


def test_the_order_of_the_backends_does_not_change_the_config() -> None:
    assert config(WORKER) == config(WORKER, backends=BACKENDS[::-1])


def test_the_haproxy_pods_declare_their_ports_for_the_scheduler() -> None:
    """The scheduler then keeps a host-network pod that declares the same port off these machines."""
    spec = ClusterSpec(load_balancer=LoadBalancer(port=9443))
    for node, address in ((NODE, None), (WORKER, "127.0.0.1")):
        pod = yaml_text.load(haproxy.pod(spec, node, "x").render(""))
        declared = {p["containerPort"]: p.get("hostIP") for p in pod["spec"]["containers"][0]["ports"]}
        assert declared == {9443: address, 9444: None}
    (workload,) = [o for o in addon_objects("haproxy", spec) if o["kind"] == "DaemonSet"]
    ports = workload["spec"]["template"]["spec"]["containers"][0]["ports"]
    assert {(p["hostIP"], p["hostPort"]) for p in ports} == {("127.0.0.1", 9443), ("127.0.0.1", 9444)}
