"""With Cilium, the traffic check, `status`, `doctor` and `support` find what is broken, and nothing else."""

from __future__ import annotations

import dataclasses
import datetime
import json
from collections.abc import Iterable
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.cluster.pod_traffic import failure, hops
from kubeboot.cluster.pod_traffic.targets import Survey
from kubeboot.components.network import providers
from kubeboot.config.spec import AddonTemplate, ClusterSpec, Networking
from kubeboot.host.model import Container
from kubeboot.host.pod_packets import PodProbe, PodReplies
from kubeboot.kube.objects import configmaps
from kubeboot.kube.records.addon_records import ObjectKey, Record
from kubeboot.operations.doctor import addons, network_agent
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.operations.status import missing_parts, status
from kubeboot.operations.support import archive
from kubeboot.operations.verify import guesses
from kubeboot.pki.profiles import Profile
from tests.fakes import healthy_cluster
from tests.fakes.api import FakeApi
from tests.fakes.dns import answer
from tests.fakes.host import FakeHost
from tests.fakes.pki import AT, authority, leaf

SPEC = ClusterSpec(networking=Networking(pod_network="cilium", kube_proxy=False))
SERVICE, DNS_POD, OWN_ROUTER, ROUTER = "10.96.0.10", "10.244.0.7", "10.244.1.93", "10.244.0.181"
STATE, CNI_CONFIG = "/var/run/cilium/state", "/etc/cni/net.d/05-cilium.conflist"
SECRET = ObjectKey("v1", "Secret", "hubble-server-certs", "kube-system")
READY = {"conditions": [{"type": "Ready", "status": "True"}]}


class Worker(FakeHost):
    """w-1, whose health endpoint gets replies from `reached`; None if there is no such endpoint."""

    def __init__(self, reached: Iterable[str] | None = ()) -> None:
        super().__init__("w-1")
        self.reached = reached
        addresses = [{"Type": "InternalIP", "IP": "192.0.2.11"}, {"Type": "CiliumInternalIP", "IP": ROUTER}]
        self.write(f"{STATE}/nodes.json", json.dumps([{"Name": "cp-1", "IPAddresses": addresses}]).encode())
        self.write(CNI_CONFIG, b"{}")
        self.container_table["a"] = Container("a", "x", "cilium-agent", "cilium-bcdfg", "kube-system", pid=7)

    def probe_pod_network(self, probe: PodProbe) -> PodReplies:
        if probe.process and self.reached is None:
            return PodReplies(obstacle="cilium-health-r does not run")
        reached = {SERVICE, DNS_POD} if self.reached is None else set(self.reached)
        return PodReplies(
            ("10.244.1.40",),
            {each: answer("10.96.0.1") for each in reached.intersection(probe.name_servers)},
            tuple(reached.intersection(probe.kubelets)),
            tuple(reached & {OWN_ROUTER}) if probe.neighbour else (),
        )


def an_object(version: str, kind: str, name: str, labels: Any = None, **fields: Any) -> dict[str, Any]:
    meta = {"name": name, "labels": labels or {}, "creationTimestamp": "2026-01-01T00:00:00Z"}
    meta |= {} if kind in ("Node", "CiliumClusterwideNetworkPolicy") else {"namespace": "kube-system"}
    return {"apiVersion": version, "kind": kind, "metadata": meta, **fields}


def an_agent(name: str, node: str, state: Any = READY) -> dict[str, Any]:
    return an_object("v1", "Pod", name, {"k8s-app": "cilium"}, spec={"nodeName": node}, status=state)


def cluster(*more: dict[str, Any]) -> FakeApi:
    dns = {"spec": {"nodeName": "cp-1"}, "status": {**READY, "podIPs": [{"ip": DNS_POD}]}}
    stored = {
        configmaps.KUBEBOOT_KEY: yaml_text.dump(
            {
                "apiVersion": "kubeboot.io/v1alpha1",
                "kind": "Cluster",
                "networking": {"podNetwork": "cilium", "kubeProxy": False},
            }
        )
    }
    return FakeApi(
        *(an_object("v1", "Node", name, spec={}, status=READY) for name in ("cp-1", "w-1")),
        an_object("v1", "Pod", "coredns-1", {"k8s-app": "kube-dns"}, **dns),
        an_object("v1", "ConfigMap", configmaps.KUBEBOOT, data=stored),
        an_object("apps/v1", "DaemonSet", "cilium"),
        an_object("apps/v1", "Deployment", "cilium-operator", spec={"replicas": 1}),
        an_agent("cilium-hjklm", "cp-1"),
        an_agent("cilium-bcdfg", "w-1"),
        *more,
    )


def probed(host: Worker, api: FakeApi) -> str:
    """Return the result that the check has once its patience has ended."""
    survey = Survey(api, None, ["w-1"], (), providers.of(SPEC).agent)
    problem = hops.examine(host, "w-1", SPEC, survey, quick=False)
    if problem is None or problem.hop is None:
        return "unconfirmed" if problem else "passed"
    error = failure.error(host, "w-1", SPEC, survey, problem)
    assert problem.patience >= 60
    return f"{error.message} {error.symptoms}"


@pytest.mark.parametrize(
    ("reached", "said"),
    [
        ((OWN_ROUTER, ROUTER, DNS_POD, SERVICE), "passed"),
        (None, "Cilium's agent does not run"),
        ((), "neither its own Node nor another pod"),
        ((OWN_ROUTER,), "UDP 8472 between w-1 and cp-1"),
        ((ROUTER,), "no reply from the DNS pod"),
        ((OWN_ROUTER, ROUTER, DNS_POD), "the log of Cilium's agent on w-1"),
    ],
)
def test_the_check_names_the_first_broken_hop(reached: tuple[str, ...] | None, said: str) -> None:
    result = probed(Worker(reached), cluster())
    assert said in result
    assert "flannel" not in result and "kube-proxy" not in result


@pytest.mark.parametrize("reached", [(), (OWN_ROUTER, ROUTER)])
@pytest.mark.parametrize(
    "policy",
    [
        an_object("cilium.io/v2", "CiliumClusterwideNetworkPolicy", "deny"),
        an_object("cilium.io/v2", "CiliumNetworkPolicy", "deny"),
        an_object("v1", "ConfigMap", "cilium-config", data={"enable-policy": "always"}),
    ],
)
def test_a_silence_that_a_policy_explains_is_no_failure(reached: tuple[str, ...], policy: Any) -> None:
    assert probed(Worker(reached), cluster(policy)) == "unconfirmed"


def test_a_running_pod_replaces_a_health_endpoint_that_is_turned_off() -> None:
    host = Worker(None)
    host.write(f"{STATE}/agent-runtime-config.json", b'{"EnableEndpointHealthChecking": false}')
    assert probed(host, cluster()) == "passed"


@pytest.mark.parametrize("text", [b"[{", b"[1]", b'[{"Name": "cp-1", "IPAddresses": [{"IP": 1}]}]'])
def test_an_unknown_format_of_the_agents_state_blames_no_tunnel(text: bytes) -> None:
    host = Worker([OWN_ROUTER])
    host.write(f"{STATE}/nodes.json", text)
    assert probed(host, cluster()) == "unconfirmed"


def test_the_guesses_of_verify_name_no_program_that_the_cluster_lacks() -> None:
    text = " ".join({**guesses.GUESSES, **guesses.of_network(providers.of(SPEC))}.values())
    assert not [name for name in ("flannel", "kube-proxy", "kube-network-policies") if name in text]


def a_record(name: str = "cilium", *, is_managed: bool = True) -> Any:
    return Record(
        name, {}, (SECRET,), AddonTemplate(description={}, objects=""), is_managed=is_managed
    ).to_object()


def missing(api: FakeApi) -> list[str]:
    parts = missing_parts.find(api, (), AT)
    return [f"{each.problem}: {each.hint}" for each in parts if "cilium" in each.name]


def test_status_reports_a_dead_network_after_the_hand_over() -> None:
    api = cluster(a_record(is_managed=False))
    assert not missing(api)
    api.delete("v1", "Pod", "cilium-bcdfg", "kube-system")
    api.put(an_object("apps/v1", "Deployment", "cilium-operator", spec={"replicas": 0}))
    operator, agent = missing(api)
    assert "scale deployment cilium-operator" in operator and "w-1 has no pod of Cilium's agent" in agent
    api.delete("apps/v1", "DaemonSet", "cilium", "kube-system")
    assert "the tool to which" in missing(api)[-1]


def examined(host: Worker, api: FakeApi, **fields: Any) -> DoctorContext:
    return DoctorContext("w-1", "192.0.2.21", SPEC, host, api, status.Status(**fields), control_plane=False)


def test_doctor_on_a_worker_checks_the_agent_and_its_configuration() -> None:
    host, api = Worker(), cluster()

    def found() -> list[str]:
        return [f"{each.name}: {each.message}" for each in network_agent.network_agent(examined(host, api))]

    assert not found()
    host.remove(CNI_CONFIG)
    assert found()[0].startswith("NetworkConfig")
    api.put(an_agent("cilium-bcdfg", "w-1", {}))
    assert found()[0].startswith("NetworkAgent: Cilium's agent is not ready")
    host.container_table["a"] = dataclasses.replace(host.container_table["a"], pid=0)
    assert found()[0].startswith("NetworkAgent: Cilium's agent does not run")


@pytest.mark.parametrize("error", [ConnectionRefusedError, TimeoutError])
def test_doctor_reports_a_node_that_is_silent_through_the_tunnel(error: type[OSError]) -> None:
    def dial() -> Any:
        raise error

    host = Worker()
    host.dialers[ROUTER, 10250] = dial
    found = healthy_cluster.found(examined(host, cluster()), (network_agent.other_nodes,))
    assert found == (["error:NodeUnreachable"] if error is TimeoutError else [])


def with_certificate(record: Any, days_left: int) -> FakeApi:
    signer = authority(at=AT - datetime.timedelta(days=400))
    pair = leaf(Profile("hubble"), signer, AT + datetime.timedelta(days=days_left - 365))
    expired = authority(at=AT - datetime.timedelta(days=4000)).certificate
    data = {"ca.crt": signer.certificate, "tls.crt": pair.certificate, "tls.key": pair.key}
    data["trusted.pem"] = expired + signer.certificate
    encoded = {name: yaml_text.to_base64(each) for name, each in data.items()}
    return cluster(record, an_object("v1", "Secret", SECRET.name, data=encoded))


@pytest.mark.parametrize(
    ("record", "days", "level", "advice"),
    [
        (a_record(), 32, None, ""),
        (a_record(), 29, "warning", "kubeboot up"),
        (a_record(is_managed=False), 3, "error", "handed over"),
        (a_record("podinfo"), -1, "error", "--replace"),
    ],
)
def test_a_certificate_of_an_addon_does_not_expire_unnoticed(
    record: Any, days: int, level: str | None, advice: str
) -> None:
    api = with_certificate(record, days)
    read = status.read_addon_certificates(api, AT)
    found = list(addons.addon_certificates(examined(Worker(), api, addon_certificates=read)))
    assert [(each.level, advice in each.hint) for each in found] == ([(level, True)] if level else [])
    assert status.Status(addon_certificates=read).healthy is (level != "error")


def test_support_has_the_agents_settings_but_no_secret_value() -> None:
    key, password = "LS0tLS1CRUdJTiBSU0EgUFJJVkFURQ", "hunter2x"
    values = {"tls": {"ca": {"key": key}}, "etcd": {"password": password}, "routingMode": "native"}
    inline = {"cilium": {"description": {"rendering": {"values": values}}}}
    config = {
        "addons": {"cilium": {"version": "1.20.5", "values": values}},
        "addonTemplates": {"inline": inline},
    }
    host = Worker()
    host.write("/etc/kubeboot/cluster.yaml", yaml_text.dump(config).encode())
    host.write(
        "/var/log/pods/kube-system_cilium-bcdfg_1/cilium-agent/0.log",
        f"1.20.5 native {key} {password}".encode(),
    )
    api = cluster(an_object("v1", "ConfigMap", "cilium-config", data={"routing-mode": "native", "x": key}))
    parts, _ = archive.collect_parts(host, api, AT)
    assert not [name for name, text in parts.items() if key in text or password in text]
    assert json.loads(parts["cluster/cilium-config.json"])["routing-mode"] == "native"
    assert any(text.startswith("1.20.5 native") for text in parts.values())
