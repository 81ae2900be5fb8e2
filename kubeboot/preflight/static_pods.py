"""Checks a control plane's static pods: manual edits that a run would overwrite, and listen addresses."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable

from kubeboot.components.control_plane import static_pod_edits
from kubeboot.config import own_address
from kubeboot.host import batch_reads, model
from kubeboot.pki import addresses
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member


@on_member("only")
def edited(context: PreflightContext) -> Iterable[Finding]:
    """Warn about manual edits, because every run writes the manifests from the configuration."""
    if context.node.role != "control_plane":
        return
    pods = static_pod_edits.configured_pods(context.spec, context.node)
    finders = (lambda pod=pod: static_pod_edits.find_edits(pod, context.host) for pod in pods)
    for edits in batch_reads.read_together(finders):
        if edits is not None:
            line = edits.configuration(context.spec)
            how = f"add `{line}` to the configuration" if line else "describe it in `patches`"
            yield Finding(
                "EditedManifest",
                str(edits),
                f"init and up overwrite the file; to keep the change, {how}",
                "warning",
            )


@on_member("same")
def listen_addresses(context: PreflightContext) -> Iterable[Finding]:
    """Warn about a shared flag with an address that this machine lacks. It may still get a virtual IP."""
    if context.node.role != "control_plane":
        return
    own = model.machine_addresses(context.facts)
    for section, component in context.spec.component_sections:
        if section == "etcd" and context.spec.etcd.external is not None:
            continue
        for flag in component.extra_args:
            listens = own_address.LISTENING.fullmatch(flag.name) and "advertise" not in flag.name
            hosts = (re.sub(r"^\w+://\[?(.*?)\]?:\d+$", r"\1", each) for each in flag.value.split(","))
            for ip in map(ipaddress.ip_address, filter(addresses.is_ip, hosts) if listens else ()):
                if not (ip.is_loopback or ip.is_unspecified or str(ip) in own):
                    yield Finding(
                        "ListenAddress",
                        f"--{flag.name} in {section}.extraArgs has {ip}, which is not an address of this "
                        "machine, so the component may not start",
                        f"replace it with `{own_address.PLACEHOLDER}` in the configuration",
                        "warning",
                    )


CHECKS: tuple[Check, ...] = (edited, listen_addresses)
