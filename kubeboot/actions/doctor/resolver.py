"""Checks that pods can resolve names outside the cluster, wherever this machine can."""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

from kubeboot.actions.doctor.context import DoctorContext
from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.network import coredns
from kubeboot.config.node import RESOLVED_RESOLV_CONF
from kubeboot.host.datagrams import SendsDatagrams
from kubeboot.kube.clients import dns
from kubeboot.pki.addresses import is_ip
from kubeboot.plans import node_settings
from kubeboot.preflight.model import Finding
from kubeboot.preflight.network import MAX_NAME_SERVERS

_RESTART = "kubectl -n kube-system rollout restart deployment/coredns"
_NAME_SERVER = re.compile(r"^\s*nameserver\s+(\S+)", re.MULTILINE)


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
    pod_addresses = [address for pod in pods if (address := pod.get("status", {}).get("podIP"))]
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
    """Report CoreDNS pods that still forward to the name servers that the machine had when they started."""
    if not context.spec.dns.managed or "/etc/resolv.conf" not in coredns.corefile(context.spec):
        return
    processes = (p for p in context.host.processes() if p.name == "coredns" and "kubepods" in p.cgroup)
    for process in processes:
        used = _read_servers(context, f"/proc/{process.pid}/root/etc/resolv.conf")
        current = _current_servers(context)
        # A user-managed CoreDNS pod has the cluster's DNS Service as its name server.
        if (
            used
            and current
            and set(used) != set(current)
            and coredns.service_address(context.spec) not in used
        ):
            yield Finding(
                "StaleInput-coredns",
                f"CoreDNS still forwards to {', '.join(used)}, but this machine's resolv.conf now has "
                f"{', '.join(current)}",
                _restart_hint(context),
                "warning" if set(used) & set(current) else "error",
            )
            return


def _responding(host: SendsDatagrams, servers: Sequence[str], name: str) -> list[str]:
    query = dns.encode_question(name, secrets.randbits(16))
    with ThreadPoolExecutor(8) as pool:
        responses = pool.map(lambda server: host.exchange(server, 53, query), servers)
        return [server for server, each in zip(servers, responses, strict=True) if dns.is_answer(each or b"")]


def _read_servers(context: DoctorContext, path: str) -> tuple[str, ...]:
    text = (context.host.read(path) or b"").decode(errors="replace")
    return tuple(dict.fromkeys(filter(is_ip, _NAME_SERVER.findall(text))))[:MAX_NAME_SERVERS]


def _resolv_conf(context: DoctorContext) -> str:
    """Return the resolv.conf that the kubelet passes to pods, or "" if no file or flag specifies one."""
    settings = effective_kubelet.read_settings(context.host, context.spec.kubernetes_version)
    return str(settings.value("resolvConf") or "")


def _current_servers(context: DoctorContext) -> tuple[str, ...]:
    """Return the name servers that a new CoreDNS pod should get; none if pods can reach none of them."""
    configured = _resolv_conf(context)
    automatic = ("/etc/resolv.conf", RESOLVED_RESOLV_CONF, node_settings.OWN_RESOLV_CONF)
    if configured and (configured not in automatic or "resolvConf" in context.spec.kubelet):
        return _read_servers(context, configured)
    path, servers = node_settings.choose_resolv_conf(context.host.facts(), "")
    return tuple(filter(None, servers))[:MAX_NAME_SERVERS] if servers else _read_servers(context, path)


def _restart_hint(context: DoctorContext) -> str:
    path = _resolv_conf(context)
    is_current = path and _read_servers(context, path) == _current_servers(context)
    return _RESTART if is_current else f"{context.rerun_command}; then: {_RESTART}"
