"""The checks of `kubeboot doctor`. Each is a function that yields findings."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from kubeboot.base.quoting import arg
from kubeboot.components.credentials import certificate_approver, certificate_timer
from kubeboot.components.network import coredns, other_pod_network
from kubeboot.config import containerd, versions
from kubeboot.engine import diagnosis
from kubeboot.engine.step import View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import member_names, object_status
from kubeboot.kube.records.upgrade_record import held_until
from kubeboot.operations.doctor import (
    addons,
    api_path,
    control_plane,
    crashes,
    dropped_packets,
    extensions,
    hung_programs,
    kubelets,
    malformed_objects,
    mixed_clusters,
    network,
    network_agent,
    packet_filters,
    packet_sockets,
    packets,
    peers,
    pod_paths,
    probes,
    protections,
    registrations,
    resolver,
    stale_inputs,
    tunnel,
)
from kubeboot.operations.doctor.causes import NeverCause, NeverConsequence
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.operations.status.status import CertificateStatus
from kubeboot.pki import addresses
from kubeboot.preflight import clock
from kubeboot.preflight.model import Finding
from kubeboot.steps import waits

UNITS = (containerd.UNIT, "kubelet.service")
PRESSURES = ("MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable")
_PRESSURE_LASTS = "by default, the kubelet clears the condition five minutes after the shortage has ended"
RESTARTS = 10
_NEEDED_FOR_DNS = ("coredns", "kube-dns", "kube-proxy", "kube-flannel-ds", "cilium")
_ROTATE = "kubeboot certs rotate-ca {}, with --config FILE if there are more machines"
_ROTATE_BY_HAND = (
    "kubeboot cannot rotate this CA; follow "
    "https://kubernetes.io/docs/tasks/tls/manual-rotation-of-ca-certificates/"
)
_RESTORE_CA = "restore it from another control plane, which has the same file, or from a backup"
_RENEW = "sudo kubeboot certs renew"
_RENEW_WITH_KEY = f"{_RENEW} {{}} --ca-keys DIR, where DIR contains the key of the certificate's CA"
_RENEW_ETCD_CLIENT = (
    f"run `kubeboot up` if its inventory has the etcd machines; or {_RENEW} apiserver-etcd-client --ca-keys "
    "DIR, where DIR/etcd/ca.key is the key of the etcd CA; or replace the file with a new one"
)


def units(context: DoctorContext) -> Iterable[Finding]:
    """Check that containerd and the kubelet are active."""
    return inactive_units(context.host, UNITS)


def inactive_units(host: HostView, names: Iterable[str]) -> Iterable[Finding]:
    """Report each of these systemd units that is not active. Preflight checks an external runtime."""
    for name in names:
        unit = host.unit(name)
        if unit.active != "active" and not (name == containerd.UNIT and host.cri_socket()):
            kind = NeverConsequence if unit.active == "inactive" else Finding
            yield kind(
                f"Unit-{name.split('.')[0]}",
                f"{name} is {unit.active}" + ("" if unit.result == "success" else f" ({unit.result})"),
                f"journalctl -u {arg(name)}; systemctl restart {arg(name)}",
            )


def images(context: DoctorContext) -> Iterable[Finding]:
    """Report images whose files in containerd are damaged, so that their containers cannot run."""
    for image in context.host.damaged_images():
        name = image.name.rpartition("/")[2].partition("@")[0].partition(":")[0]
        message = f"the unpacked image {image} is damaged, perhaps by a power loss: its containers cannot run"
        yield Finding(f"Image-{name}", message, f"{context.rerun_command}: this unpacks the image again")


def certificates(context: DoctorContext) -> Iterable[Finding]:
    """Report certificates that are damaged, not valid yet, expired, or not renewed in time."""
    is_renewing = _is_renewing(context.host)
    for certificate in context.status.certificates:
        path, days = certificate.path, certificate.days_left
        name = f"Certificate-{path.strip('/').replace('/', '-')}"
        if days is None:
            hint = _RESTORE_CA if certificate.authority else context.rerun_command
            yield Finding(name, f"{path} is damaged: it contains no certificate", hint)
        elif certificate.is_early:
            yield Finding(name, *_not_valid_yet(context, certificate))
        elif certificate.level is not None:
            expiry = f"expires in {math.floor(days)} days" if days >= 0 else "has expired"
            reason, hint = "", _renewal_hint(context, certificate)
            if certificate.renewer == "timer" or (certificate.renewer == "kubelet" and context.control_plane):
                reason = ", and its automatic renewal is failing"
                if is_renewing:
                    reason = ", and will be renewed automatically a few minutes after boot"
                    hint = f"wait, or renew it now: sudo systemctl start {certificate_timer.SERVICE}"
            kind = NeverCause if days >= 0 else Finding
            yield kind(name, f"{path} {expiry}{reason}", hint, certificate.level)


def _is_renewing(host: HostView) -> bool:
    """Return whether certificates are being renewed, or will be renewed a few minutes after boot."""
    service = host.unit(certificate_timer.SERVICE)
    return service.active == "activating" or (
        service.never_ran and host.unit(certificate_timer.TIMER).active == "active"
    )


def _not_valid_yet(context: DoctorContext, certificate: CertificateStatus) -> tuple[str, str]:
    """Return the message and the hint. The local clock is blamed only if a CA is not valid yet either."""
    authorities = (each for each in context.status.certificates if each.authority)
    message = f"{certificate.path} is not valid before {certificate.starts:%Y-%m-%d %H:%M} UTC"
    if any(authority.is_early for authority in authorities):
        return f"{message}, which is in the future according to this machine's clock", clock.FIX
    hint = {
        "timer": _RENEW,
        "kubelet": _kubelet_hint(context),
        "nobody": _RENEW_WITH_KEY.format(arg(certificate.name))
        if certificate.signer
        else context.rerun_command,
    }[certificate.renewer]
    return f"{message}: the clock of the machine that signed it was ahead", hint


def _renewal_hint(context: DoctorContext, certificate: CertificateStatus) -> str:
    external = context.spec.etcd.external
    if certificate.authority:
        has_both = external is None and any(each.name == "ca" for each in context.status.certificates)
        return (_ROTATE if has_both or certificate.name != "etcd-ca" else _ROTATE_BY_HAND).format(
            arg(certificate.name)
        )
    if external and certificate.path == external.cert_file:
        return _RENEW_ETCD_CLIENT
    if certificate.renewer == "timer":
        return f"{_RENEW}; journalctl -u {certificate_timer.SERVICE} shows why it was not renewed"
    if certificate.renewer == "kubelet":
        return _kubelet_hint(context)
    return _RENEW_WITH_KEY.format(arg(certificate.name)) if certificate.signer else context.rerun_command


def _kubelet_hint(context: DoctorContext) -> str:
    """On a control plane, the timer also renews the kubelet's certificate. A worker must join again."""
    if context.control_plane:
        return f"sudo systemctl start {certificate_timer.SERVICE}"
    return context.rerun_command


def certificate_renewal(context: DoctorContext) -> Iterable[Finding]:
    """Check the certificate renewal timer, if it is installed, and the result of its last run."""
    if context.host.stat(certificate_timer.SCRIPT) is None:
        return
    yield from inactive_units(context.host, (certificate_timer.TIMER,))
    if context.host.stat(certificate_approver.SCRIPT) is not None:
        yield from inactive_units(context.host, (certificate_approver.UNIT,))
    service = context.host.unit(certificate_timer.SERVICE)
    if service.active == "failed":
        yield Finding(
            "CertificateRenewal",
            f"this machine could not renew all of its certificates ({service.result})",
            f"journalctl -u {arg(service.name)} shows the cause; "
            f"then run systemctl start {arg(service.name)}",
            "warning",
        )


def unfinished_change(context: DoctorContext) -> Iterable[Finding]:
    """Report an upgrade or a CA rotation that is still in progress."""
    change = context.status.change
    if change is not None:
        yield Finding("ChangeUnderWay", change.sentence, change.hint, "warning")


def nodes(context: DoctorContext) -> Iterable[Finding]:
    """Report Nodes that are not Ready, under pressure, cordoned, or not upgraded yet."""
    behind = {node.name: node for node in context.status.nodes if node.behind}
    yield from malformed_objects.findings("Node", (malformed_objects.flaw("Node", n) for n in context.nodes))
    for node in context.nodes:
        name = node["metadata"]["name"]
        conditions = {c["type"]: c for c in node.get("status", {}).get("conditions", ())}
        if conditions.get("Ready", {}).get("status") != "True":
            yield _not_ready(context, node)
        if name in behind:
            held = "; it accepts no pods until it is upgraded" if held_until(node) else ""
            message = f"{name} runs {behind[name].version}, but the cluster runs {behind[name].behind}{held}"
            yield Finding(f"NotUpgraded-{name}", message, f"on {name}: sudo kubeboot upgrade node", "warning")
        if node.get("spec", {}).get("unschedulable") and not held_until(node):
            hint = f"to schedule pods on it again: kubectl uncordon {arg(name)}"
            if change := context.status.change:
                hint = f"the unfinished change may have cordoned it, so first {change.hint}; {hint}"
            yield Finding(
                f"Cordoned-{name}", f"{name} is cordoned: no pods are scheduled on it", hint, "warning"
            )
        for kind in PRESSURES:
            if conditions.get(kind, {}).get("status") == "True":
                message = conditions[kind].get("message", "")
                hint = f"kubectl describe node {arg(name)}"
                if kind != "NetworkUnavailable":
                    hint += f"; {_PRESSURE_LASTS}"
                yield Finding(f"{kind}-{name}", f"{name}: {kind}: {message}", hint, about=name)


def _not_ready(context: DoctorContext, node: Object) -> Finding:
    name, kind = node["metadata"]["name"], Finding
    message = object_status.condition_message(node, "Ready") or "its kubelet has not reported a status"
    hint = f"on {name}: journalctl -u kubelet"
    if waits.lacks_network(node) and context.spec.networking.traits.is_managed:
        kind = NeverCause  # The Node waits for the pod network's pod, and not the reverse.
    elif waits.lacks_network(node):
        hint = f"{other_pod_network.INSTALL}; or check why its pod on {name} is not running"
    elif name != context.name:
        hint = (
            f"check that {name} is running, and run `sudo kubeboot doctor` there; if the machine is gone: "
            f"{context.remove_command} {arg(member_names.of_node(name))}"
        )
    return kind(f"NodeReady-{name}", f"{name} is not Ready: {message}", hint, about=name)


def pods(context: DoctorContext) -> Iterable[Finding]:
    """Report system pods that are not ready or that restart often."""
    for pod in context.status.pods:
        hint = (
            f"kubectl -n {arg(pod.namespace)} logs {arg(pod.name)}; "
            f"kubectl -n {arg(pod.namespace)} describe pod {arg(pod.name)}"
        )
        subject = f"{pod.namespace}/{pod.name} on {pod.node or 'no node'}"
        if pod.starting:
            message = f"{subject} is starting: {pod.detail}"
            yield Finding(f"Pod-{pod.name}", message, hint, "warning", about=pod.node)
        elif not pod.ready and pod not in context.status.moving:
            message = f"{subject} is not ready: {pod.detail or 'unknown'}"
            yield Finding(f"Pod-{pod.name}", message, hint, about=pod.node)
        elif pod.restarts >= RESTARTS:
            message = f"{subject} was restarted {pod.restarts} times"
            yield Finding(f"Restarts-{pod.name}", message, hint, "warning", about=pod.node)


def missing_parts(context: DoctorContext) -> Iterable[Finding]:
    """Report objects and static pods that the configuration describes but that do not exist."""
    for part in context.status.missing:
        yield Finding(f"Missing-{part.kind}-{part.name}", part.problem, part.hint, about=part.node)


def refused_pods(context: DoctorContext) -> Iterable[Finding]:
    """Report system components whose pods are rejected, for example by a webhook or a quota."""
    failures = [
        failure
        for namespace in SYSTEM_NAMESPACES
        for failure in context.read_failures(namespace)
        if failure.reason == "FailedCreate"
    ]
    for failure in {failure.subject: failure for failure in failures}.values():
        cause = diagnosis.find_cause([diagnosis.LogLine("", failure.message)])
        yield Finding(
            f"PodRefused-{failure.name}",
            f"no pod of {failure.subject} can be created: {failure.message}",
            cause.cause.fix
            if cause
            else f"kubectl -n {arg(failure.namespace)} describe {arg(failure.kind.lower(), failure.name)}",
        )


def skew(context: DoctorContext) -> Iterable[Finding]:
    """Report an unsupported version skew between API servers and kubelets."""
    pods = context.list_objects("Pod", "kube-system", "component=kube-apiserver")
    images = (c["image"] for pod in pods for c in pod.get("spec", {}).get("containers", ()))
    servers = [version for image in images if (version := versions.parse(image.rpartition(":")[2]))]
    hint = "on the outdated machine, run kubeboot init or join with the bundle for the cluster's version"
    if servers and (problem := versions.control_plane_skew(max(servers), min(servers))):
        yield Finding("VersionSkew-apiserver", problem, hint)
    for node in context.status.nodes:
        kubelet = versions.parse(node.version)
        problem = versions.kubelet_skew(min(servers), kubelet) if servers and kubelet else None
        if problem:
            yield Finding(f"VersionSkew-{node.name}", f"{node.name}: {problem}", hint)


def names(context: DoctorContext) -> Iterable[Finding]:
    """Check that cluster DNS responds."""
    spec = context.spec.networking
    server = coredns.service_address(context.spec)
    expected = addresses.first_addresses(spec.service_subnet)[0]
    query = coredns.DnsAnswers(server, f"kubernetes.default.svc.{spec.dns_domain}", expected)
    view = View(context.host, context.api)
    problem = probes.confirmed(lambda: query.unmet_reason(view, Values()))
    if problem is not None:
        pods = context.list_objects("Pod", "kube-system", "k8s-app=kube-dns")
        details = "".join(f"; {coredns.describe_pod(pod)}" for pod in pods)
        causes = (part.hint for part in context.status.missing if part.name in _NEEDED_FOR_DNS)
        logs = "kubectl -n kube-system logs -l k8s-app=kube-dns; kubectl -n kube-system get pods -o wide"
        is_down = pods and not any(map(object_status.is_ready, pods))
        about = pods[0].get("spec", {}).get("nodeName", "") if is_down else ""
        message = f"cluster DNS does not respond: {problem}{details}"
        yield Finding("DNS", message, next(causes, logs), about=about)


CHECKS: tuple[Callable[[DoctorContext], Iterable[Finding]], ...] = (
    units, images, certificates, certificate_renewal, api_path.api_server, unfinished_change,
    kubelets.requests,
    kubelets.certificates, control_plane.etcd, control_plane.snapshots, nodes, pods, refused_pods,
    network.former_address, network.balancer, network.virtual_address, names, network.flannel,
    network.overlay, network.across, network.removed_packet_rules, network.network_policies, skew,
    control_plane.encryption, control_plane.signing, extensions.aggregated_apis, extensions.ending_namespaces,
    addons.enabled_addons, missing_parts, tunnel.tunnel,
    packet_filters.restricted_ports, packet_filters.bypassed_tables, packet_sockets.packet_sockets,
    packets.full_size_packets, network.free_addresses, resolver.external_names, resolver.stale_name_servers,
    stale_inputs.changed_files, stale_inputs.changed_memory, mixed_clusters.backend_clusters,
    crashes.lost_data,
    crashes.own_pods, dropped_packets.dropped_packets, pod_paths.links, pod_paths.routes,
    hung_programs.hung_programs, registrations.unannounced_nodes, peers.routes_to_dns,
    protections.machine_lock, protections.cluster_rights, network_agent.network_agent,
    network_agent.other_nodes, addons.addon_certificates,
)  # fmt: skip
