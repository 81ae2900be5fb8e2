"""The name servers of the CoreDNS pods on a machine.

A pod's sandbox copies the kubelet's resolv.conf once, and restarted containers get the same copy.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import re
from collections.abc import Mapping, Sequence

from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.kubelet import kubeconfig
from kubeboot.components.network import coredns
from kubeboot.config.node import AUTOMATIC_RESOLV_CONFS, NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads, pod_logs
from kubeboot.host.api import HostView
from kubeboot.host.model import is_reachable_by_pods
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object
from kubeboot.pki.addresses import is_ip
from kubeboot.steps.objects import ApiStep

STEP_ID = "node/dns-resolver"
_PASSED_ON = 3
"""The number of name servers that the kubelet passes to a pod."""
_NAME_SERVER = re.compile(r"^\s*nameserver\s+(\S+)", re.MULTILINE)
_POD_NAME = re.compile(r"coredns-[a-z0-9]+-[a-z0-9]+")
_PROGRAMS = ("coredns", "pause")
"""The sandbox's process mounts the copy too, and keeps running while CoreDNS crashes."""


def is_used(spec: ClusterSpec) -> bool:
    """Return whether kubeboot's CoreDNS forwards to the name servers of its machine."""
    return spec.dns.managed and "/etc/resolv.conf" in coredns.corefile(spec)


def read_servers(host: HostView, path: str) -> tuple[str, ...]:
    """Return the name servers that a pod gets from this file."""
    text = (host.read(path) or b"").decode(errors="replace")
    return tuple(dict.fromkeys(filter(is_ip, _NAME_SERVER.findall(text))))[:_PASSED_ON]


def kubelet_file(host: HostView, spec: ClusterSpec) -> str:
    """Return the resolv.conf that the kubelet passes to pods, or "" if no file or flag specifies one."""
    return str(effective_kubelet.read_settings(host, spec.kubernetes_version).value("resolvConf") or "")


def read_copies(host: HostView) -> Mapping[str, tuple[str, ...]]:
    """Return the name servers of each CoreDNS pod on the machine, by the pod's name."""
    pods = (pod for pod in pod_logs.list_pods(host) if pod.namespace == coredns.NAMESPACE)
    names = {pod.uid: pod.name for pod in pods if _POD_NAME.fullmatch(pod.name)}
    reads = [
        (name, functools.partial(read_servers, host, f"/proc/{process.pid}/root/etc/resolv.conf"))
        for process in (host.processes() if names else ())
        for uid, name in names.items()
        if process.name in _PROGRAMS and uid in process.cgroup.replace("_", "-")
    ]
    batch_reads.prefetch(host, *(read for _, read in reads))
    return {name: servers for name, read in reads if (servers := read())}


def _as_kubelet(host: HostView) -> contextlib.closing[client.Client]:
    """A join token has no access to pods, but a kubelet may read and delete its own."""
    data = host.read(kubeconfig.PATH) or b""
    return contextlib.closing(client.from_kubeconfig(data, host.dial, host.read))


def _read_pod(host: HostView, api: ApiView, name: str) -> Object | None:
    with contextlib.suppress(ApiAccessDenied):
        return api.get("v1", "Pod", name, coredns.NAMESPACE)
    with contextlib.suppress(ApiAccessDenied), _as_kubelet(host) as own:
        return own.get("v1", "Pod", name, coredns.NAMESPACE)
    return None  # A kubelet is denied a pod that no longer exists.


def is_in_service(host: HostView, api: ApiView, name: str) -> bool:
    """Return whether the pod uses its machine's name servers, and is not being deleted."""
    pod = _read_pod(host, api, name)
    if pod is None or "deletionTimestamp" in pod["metadata"]:
        return False
    has_own_servers = pod["spec"].get("dnsConfig", {}).get("nameservers")
    return pod["spec"].get("dnsPolicy") == "Default" and not has_own_servers


class ReplaceOutdatedPods(ApiStep):
    """The CoreDNS pods on this machine have the name servers that a new pod would get."""

    spec: ClusterSpec = dataclasses.field(repr=False)
    node: NodeSettings = dataclasses.field(repr=False)
    impact: Impact = Impact.RESTART

    def _check(self, view: View) -> Check:
        names = ", ".join(self._outdated(view.host, view.api))
        return Drift(f"replace {names}, whose resolv.conf is outdated", "change") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name in self._outdated(target.host, target.api):
            try:
                target.api.delete("v1", "Pod", name, coredns.NAMESPACE)
            except ApiAccessDenied:
                with _as_kubelet(target.host) as own:
                    own.delete("v1", "Pod", name, coredns.NAMESPACE)

    def _outdated(self, host: HostView, api: ApiView) -> Sequence[str]:
        copies = read_copies(host)
        if not copies:
            return ()
        wanted = self._planned(host)
        if all(set(used) == wanted for used in copies.values()):
            return ()
        if (path := kubelet_file(host, self.spec)) and path not in AUTOMATIC_RESOLV_CONFS:
            wanted = set(read_servers(host, path))
        if not wanted or not all(map(is_reachable_by_pods, wanted)):
            return ()  # A new pod would crash.
        return [
            name for name in sorted(copies) if set(copies[name]) != wanted and is_in_service(host, api, name)
        ]

    def _planned(self, host: HostView) -> set[str]:
        if "resolvConf" in (settings := {**self.spec.kubelet, **self.node.pools.kubelet}):
            path = str(settings["resolvConf"] or "")
            return set(read_servers(host, path)) if path else set()
        own = tuple(dict.fromkeys(filter(is_ip, self.node.nameservers)))[:_PASSED_ON]
        return set(own or read_servers(host, self.node.resolv_conf))


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step for a Node, unless CoreDNS does not use the machine's name servers."""
    step = ReplaceOutdatedPods(
        id=STEP_ID,
        title="Check the name servers of CoreDNS's pods",
        on=node.name,
        requires=frozenset({"node/registered"}),
        spec=spec,
        node=node,
    )
    return (step,) if is_used(spec) else ()
