"""`doctor`'s end-to-end checks of packets, DNS and pod addresses, and its checks for stale inputs."""

from __future__ import annotations

import dataclasses
import datetime
import random

import pytest

from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.network import pod_addresses
from kubeboot.components.node.machine_paths import CA_STORES
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ApiServer, Argument, ClusterSpec, Dns
from kubeboot.engine.step import Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Container, Facts, Link, Process
from kubeboot.operations.doctor import crashes, network, packets, resolver, stale_inputs
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.operations.status.status import PodStatus, Status
from kubeboot.preflight.model import Finding
from tests.every import every
from tests.fakes.healthy_cluster import a_node, api_of, found, host_of, well
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

NAME_SERVER, COREDNS = "192.0.2.53", "10.244.1.7"
NO_ERROR, SERVFAIL, NXDOMAIN = 0, 2, 3


class Networked(FakeHost):
    """`limits`: the largest packet to each other Node. `codes`: each server's response for external names."""

    def __init__(self, limits: tuple[int, ...] = (), codes: dict[str, int | None] | None = None) -> None:
        super().__init__(facts=Facts("cp-1", nameservers=(NAME_SERVER,)))
        self.limits, self.codes = limits, codes or {}
        self.link_table["flannel.1"] = Link("flannel.1", mtu=1450)
        routes = "".join(
            f"flannel.1 00{number + 1:02X}F40A 0 3 0 0 0 00FFFFFF\n" for number in range(len(limits))
        )
        self.write("/proc/net/route", f"Iface\n{routes}".encode())
        self.write(kubelet_service.CONFIG, b"resolvConf: /etc/resolv.conf")

    def ping(self, address: str, size: int) -> bool:
        return size <= self.limits[int(address.split(".")[2]) - 1]

    def exchange(self, address: str, port: int, request: bytes) -> bytes | None:
        code = NO_ERROR if b"kubernetes" in request else self.codes.get(address)
        return None if code is None else request[:2] + bytes((0x81, code)) + request[4:]


def on(host: FakeHost) -> DoctorContext:
    return dataclasses.replace(well(), host=host)


@every("seed", range(40))
def test_the_fix_suggests_the_largest_mtu_that_reaches_every_node(seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311
    limits = tuple(draw.choice((1450, 1449, draw.randrange(576, 1450))) for _ in range(draw.randint(1, 4)))
    hints = [finding.hint.split("`")[1] for finding in packets.full_size_packets(on(Networked(limits)))]
    assert hints == ([f"networking: {{mtu: {min(limits)}}}"] if min(limits) < 1450 else [])


def test_an_unresponsive_node_is_an_error_unless_it_is_off_or_only_filters_icmp() -> None:
    def time_out() -> None:
        raise TimeoutError

    context, checks = on(Networked((0,))), (packets.full_size_packets,)
    assert found(context, checks) == ["warning:PacketSize"]
    host_of(context).dialers["10.244.1.0", 10250] = time_out
    assert found(context, checks) == ["error:NodeUnreachable"]
    api_of(context).put(a_node("worker-1", 1, Ready="Unknown"))
    assert found(dataclasses.replace(context), checks) == []
    api_of(context).delete("v1", "Node", "worker-1")  # a worker cannot read it
    assert found(dataclasses.replace(context), checks) == ["warning:NodeUnreachable"]


@pytest.mark.parametrize(
    ("machine", "cluster", "upstream", "expected"),
    [
        (NXDOMAIN, NXDOMAIN, (), []),
        (NXDOMAIN, SERVFAIL, (), ["error:ExternalNames"]),
        (NO_ERROR, None, ("192.0.2.54",), ["error:ExternalNames"]),
        (None, SERVFAIL, (), []),
        (SERVFAIL, SERVFAIL, (), []),
        (None, SERVFAIL, ("192.0.2.54",), ["warning:ExternalNames"]),
    ],
)
def test_external_names_must_resolve_in_the_cluster_if_they_resolve_on_the_machine(
    machine: int | None, cluster: int | None, upstream: tuple[str, ...], expected: list[str]
) -> None:
    context = on(Networked(codes={NAME_SERVER: machine, COREDNS: cluster}))
    context = dataclasses.replace(context, spec=ClusterSpec(dns=Dns(upstream=upstream)))
    assert found(context, (resolver.external_names,)) == expected


@pytest.mark.parametrize(("leaked", "level"), [(1, "warning"), (251, "warning"), (252, "error")])
def test_leaked_addresses_are_counted_and_only_they_are_freed(leaked: int, level: str) -> None:
    context, directory = well(), pod_addresses.DIRECTORY
    host = host_of(context)
    host.container_table["alive"] = Container("alive", "pause", sandbox=True)
    host.write(f"{directory}/lock", b"")
    host.write(f"{directory}/10.244.0.2", b"alive\r\neth0")
    for number in range(leaked):
        host.write(f"{directory}/10.244.0.{number + 3}", b"gone\r\neth0")
    (finding,) = network.free_addresses(context)
    assert finding.level == level and f"{leaked} of the {leaked + 1} addresses" in finding.message
    pod_addresses.step(NodeSettings("cp-1", "", "worker")).apply(Target(host, api_of(context)), Values())
    assert host.listdir(directory) == ("10.244.0.2", "lock") and found(context) == []


@pytest.mark.parametrize(
    ("component", "path", "level"),
    [
        ("containerd", "/etc/containerd/conf.d/gpu.toml", "error"),
        ("containerd", "/etc/containerd/conf.d/gpu.toml.bak", None),
        ("containerd", "/etc/systemd/system/containerd.service.d/proxy.conf", "error"),
        *(("containerd", path, "warning") for path in CA_STORES),
        ("kubelet", "/etc/default/kubelet", "error"),
        ("kubelet", f"{kubelet_service.CONFIG_DIR}/50-own.conf", "error"),
        ("kubelet", kubelet_service.NODE_CONFIG, None),
        ("kube-apiserver", "/etc/kubernetes/pki/oidc-ca-file", "error"),
        ("kube-apiserver", "/etc/kubernetes/pki/authorization-config", None),
    ],
)
def test_a_file_that_changed_after_its_component_started_is_reported(
    component: str, path: str, level: str | None
) -> None:
    flags = (
        Argument(name=n, value=f"/etc/kubernetes/pki/{n}") for n in ("oidc-ca-file", "authorization-config")
    )
    context = dataclasses.replace(well(), spec=ClusterSpec(api_server=ApiServer(extra_args=tuple(flags))))
    host, checks = host_of(context), (stale_inputs.changed_files,)
    host.process_table[9] = Process(9, "kube-apiserver", f"/kubepods/pod{'a' * 32}", ("kube-apiserver",))
    host.write(path, b"")
    assert found(context, checks) == []
    host.later_changes.add((host.unit(f"{component}.service").pid or 9, path))
    assert found(context, checks) == ([f"{level}:StaleInput-{component}"] if level else [])


@pytest.mark.parametrize(("total", "expected"), [(4000100, []), (8000000, ["warning:StaleInput-memory"])])
def test_memory_that_is_missing_from_the_node_capacity_is_a_warning(total: int, expected: list[str]) -> None:
    context = well()
    api_of(context).put(a_node("cp-1", 0) | {"status": {"capacity": {"memory": "4000000Ki"}}})
    host_of(context).write("/proc/meminfo", b"MemTotal:  %d kB\n" % total)
    assert found(context, (stale_inputs.changed_memory,)) == expected


def test_no_restart_is_advised_that_would_orphan_containers() -> None:
    context, path = well(), "/etc/containerd/conf.d/disk.toml"
    host_of(context).write(path, b'root = "/data"')
    host_of(context).later_changes.add((context.host.unit("containerd.service").pid, path))
    (finding,) = stale_inputs.changed_files(context)
    assert finding.hint.startswith("drain this Node and reboot")


def test_the_log_of_a_crashing_pod_gives_the_cause_on_control_planes_and_workers() -> None:
    worker = dataclasses.replace(well(), status=Status())
    container = {"name": "main", "restartCount": 3, "state": {"waiting": {"reason": "CrashLoopBackOff"}}}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "flannel", "namespace": "kube-flannel"}}
    api_of(worker).put(
        {**pod, "spec": {"nodeName": worker.name}, "status": {"containerStatuses": [container]}}
    )
    line = f"{datetime.datetime.now(datetime.UTC).isoformat()} stderr F failed to create vxlan device\n"
    host_of(worker).write("/var/log/pods/kube-flannel_flannel_1/main/3.log", line.encode())
    listed = Status(pods=(PodStatus("kube-flannel", "flannel", worker.name, ready=False, restarts=3),))
    explained = crashes.with_causes(
        dataclasses.replace(worker, status=listed), [Finding("Pod-flannel", "", "")]
    )
    assert ["modprobe vxlan" in each.hint for each in (*crashes.own_pods(worker), *explained)] == [True, True]
