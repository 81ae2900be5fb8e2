"""Checks that pods can resolve names outside the cluster, wherever this machine can."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

from kubeboot.components.network import coredns, coredns_resolver
from kubeboot.config import pools
from kubeboot.config.node import AUTOMATIC_RESOLV_CONFS
from kubeboot.host.datagrams import SendsDatagrams
from kubeboot.host.model import is_loopback
from kubeboot.kube.clients import dns
from kubeboot.kube.objects import object_status
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.pki.addresses import is_ip
from kubeboot.plans import node_settings
from kubeboot.preflight.model import Finding
from kubeboot.preflight.network import MAX_NAME_SERVERS

_RESTART = "kubectl -n kube-system rollout restart deployment/coredns"


def external_names(context: DoctorContext) -> Iterable[Finding]:
    """Check that CoreDNS gets a response for a name that no cache has. NXDOMAIN counts as a response.

    At an offline site the machine's own name servers do not respond either, which is not a finding.
    """
    host, settings = context.host, context.spec.dns
    if not isinstance(host, SendsDatagrams) or (settings.corefile and "forward . " not in settings.corefile):
        return
    if not settings.managed:
        return
    name = f"kubeboot-{secrets.token_hex(6)}.example.com"
    working = _responding(host, (*filter(is_ip, settings.upstream), *_current_servers(context)), name)
    if not working and not settings.upstream:
        return
    pods = context.list_objects("Pod", "kube-system", "k8s-app=kube-dns")
    pod_addresses = [address for pod in pods for address in object_status.pod_addresses(pod)[:1]]
    internal = f"kubernetes.default.svc.{context.spec.networking.dns_domain}"
    running = _responding(host, pod_addresses or [coredns.service_address(context.spec)], internal)
    if failing := sorted(set(running) - set(_responding(host, running, name))):
        contrast = f", although this machine can reach the name server {working[0]}" if working else ""
        yield Finding(
            "ExternalNames",
            f"CoreDNS at {', '.join(failing)} cannot resolve names outside the cluster{contrast}",
            f"check that pods can reach dns.upstream ({', '.join(settings.upstream)}), or correct that field"
            if settings.upstream
            else f"{_restart_hint(context)}; if that does not help, check that pods can reach {working[0]}",
            "error" if working else "warning",
        )


def stale_name_servers(context: DoctorContext) -> Iterable[Finding]:
    """Report CoreDNS pods that forward to themselves, or to name servers that the machine no longer has."""
    if not coredns_resolver.is_used(context.spec) or context.host.facts().uid != 0:
        return ()
    copies = coredns_resolver.read_copies(context.host)
    current = _current_servers(context) if copies else ()
    found = {
        finding.name: finding
        for name, used in copies.items()
        if (finding := _compare(context, used, current))
        if not context.api_ready or coredns_resolver.is_in_service(context.host, context.api, name)
    }
    return found.values()


def _compare(context: DoctorContext, used: Sequence[str], current: Sequence[str]) -> Finding | None:
    if loopback := ", ".join(filter(is_loopback, used)):
        message = (
            f"CoreDNS forwards queries to itself in a loop, because its pod's resolv.conf has {loopback}"
        )
        return Finding("DNSLoop", message, _loop_hint(context, current))
    if not current or set(used) == set(current):
        return None
    return Finding(
        "StaleInput-coredns",
        f"CoreDNS still forwards to {', '.join(used)}, but this machine's resolv.conf now has "
        f"{', '.join(current)}",
        _restart_hint(context),
        "warning" if set(used) & set(current) else "error",
    )


def _loop_hint(context: DoctorContext, current: Sequence[str]) -> str:
    """Return the steps of the repair that are not done yet."""
    if current and not any(map(is_loopback, current)):
        return _restart_hint(context)
    if path := _chosen_file(context):
        return f"list only name servers that pods can reach in {path}; then: {_RESTART}"
    return (
        r"add a name server that pods can reach: printf '\nnameserver ADDRESS\n' >> /etc/resolv.conf; "
        f"then, to replace CoreDNS's pods: {context.rerun_command}"
    )


def _responding(host: SendsDatagrams, servers: Sequence[str], name: str) -> list[str]:
    query = dns.encode_question(name, secrets.randbits(16))
    with ThreadPoolExecutor(8) as pool:
        responses = pool.map(lambda server: host.exchange(server, 53, query), servers)
        return [server for server, each in zip(servers, responses, strict=True) if dns.is_answer(each or b"")]


def _chosen_file(context: DoctorContext) -> str:
    """Return the resolv.conf that the user has chosen for pods, or "" if kubeboot chooses it."""
    path = coredns_resolver.kubelet_file(context.host, context.spec)
    own = pools.resolve(context.spec, "control_plane" if context.control_plane else "worker").kubelet
    return path if path not in AUTOMATIC_RESOLV_CONFS or "resolvConf" in {*context.spec.kubelet, *own} else ""


def _current_servers(context: DoctorContext) -> tuple[str, ...]:
    """Return the name servers that a new CoreDNS pod should get; none if pods can reach none of them."""
    if chosen := _chosen_file(context):
        return coredns_resolver.read_servers(context.host, chosen)
    path, servers = node_settings.choose_resolv_conf(context.host.facts(), "")
    if servers:
        return tuple(filter(None, servers))[:MAX_NAME_SERVERS]
    return coredns_resolver.read_servers(context.host, path)


def _restart_hint(context: DoctorContext) -> str:
    """The command that corrects the kubelet's file also replaces the pods."""
    path = coredns_resolver.kubelet_file(context.host, context.spec)
    is_current = path and coredns_resolver.read_servers(context.host, path) == _current_servers(context)
    return _RESTART if is_current else context.rerun_command
