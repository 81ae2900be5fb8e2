"""Checks proxies, limits and flags that the cluster's services inherit from the machine."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.artifacts import http
from kubeboot.components.kubelet.kubelet_service import ENVIRONMENT_FILES, effective_environment_file
from kubeboot.config import containerd
from kubeboot.preflight import config_dirs
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

OUR_DROP_INS = (
    "10-kubeboot-inputs.conf",
    "10-kubeboot-standalone.conf",
    "10-kubeadm.conf",
    "00-adopted.conf",
    "11-adopted.conf",
)
UNITS = (containerd.UNIT, "kubelet.service")
PROXY_VARIABLES = ("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy")
ENVIRONMENT_FILE = "/etc/environment"
PROFILE_DIR = "/etc/profile.d"
MIN_OPEN_FILES = 16_384
_UNIT_PROXY = re.compile(r"^(?:Default)?Environment=.*\b(https?_proxy)=", re.IGNORECASE | re.MULTILINE)
_UNIT_NO_PROXY = re.compile(r"^(?:Default)?Environment=.*\bno_proxy=", re.IGNORECASE | re.MULTILINE)
_SHELL_PROXY = re.compile(r"^\s*(?:export\s+)?(https?_proxy)=", re.IGNORECASE | re.MULTILINE)
_SHELL_NO_PROXY = re.compile(r"^\s*(?:export\s+)?no_proxy=", re.IGNORECASE | re.MULTILINE)
_LIMIT = re.compile(r"^DefaultLimitNOFILE=(?:\d+:)?(\d+)\s*$", re.MULTILINE)


@on_member("same")
def command(context: PreflightContext) -> Iterable[Finding]:
    """Check the proxy in kubeboot's own environment, which applies to kubeboot's requests."""
    name = next((name for name in PROXY_VARIABLES if context.environ.get(name)), "")
    no_proxy = http.proxy_variable(context.environ, "no_proxy")
    missing = [part for part in bypass(context).split(",") if not http.is_exempt(no_proxy, part)]
    ranges = (*context.spec.networking.pod_ranges, *context.spec.networking.service_ranges)
    if name and any(part in missing for part in ranges):
        current = filter(None, re.split(r"[,\s]+", no_proxy))
        yield Finding(
            "ProxyBypass",
            f"{name} is set, so requests to the cluster's own addresses would go through that proxy",
            f"export NO_PROXY={','.join(dict.fromkeys((*current, *missing)))}",
        )


@on_member("same")
def logins(context: PreflightContext) -> Iterable[Finding]:
    """Check for proxies in the environment of login shells, which kubectl uses."""
    names = (name for name in context.host.listdir(PROFILE_DIR) if name.endswith(".sh"))
    texts = context.texts((ENVIRONMENT_FILE, *(f"{PROFILE_DIR}/{name}" for name in names)))
    if any(map(_SHELL_NO_PROXY.search, texts.values())):
        return
    for path in (path for path, text in texts.items() if _SHELL_PROXY.search(text)):
        yield Finding(
            "ProxyEnvironment",
            f"{path} sets a proxy for login shells, so kubectl would use it for the cluster's API",
            f"echo NO_PROXY={bypass(context)} >> {ENVIRONMENT_FILE}",
            "warning",
        )


@on_member("same")
def services(context: PreflightContext) -> Iterable[Finding]:
    """systemd's defaults for all services also apply to containerd and the kubelet."""
    texts = dict(config_dirs.read_manager_config(context))
    if not any(map(_UNIT_NO_PROXY.search, texts.values())):
        for path in (path for path, text in texts.items() if _UNIT_PROXY.search(text)):
            yield Finding(
                "ProxyDefault",
                f"{path} sets a proxy for all services, which also applies to their requests to the cluster",
                f"add NO_PROXY={bypass(context)} to DefaultEnvironment in {path}; systemctl daemon-reexec",
            )
    for path, text in texts.items():
        limit = _LIMIT.search(text)
        if limit and int(limit[1]) < MIN_OPEN_FILES:
            yield Finding(
                "OpenFiles",
                f"{path} limits services to {limit[1]} open files; etcd and haproxy need thousands",
                f"sed -i '/^DefaultLimitNOFILE/d' {path}; systemctl daemon-reexec",
                "warning",
            )


@on_member("same")
def open_files(context: PreflightContext) -> Iterable[Finding]:
    """Check a container's limit of open files, which is the limit of its process 1."""
    limit = re.search(r"^Max open files +\S+ +(\d+)", context.text("/proc/1/limits"), re.MULTILINE)
    if limit and int(limit[1]) < MIN_OPEN_FILES:
        yield Finding(
            "OpenFiles",
            f"process 1 and its children can open only {limit[1]} files; etcd and haproxy need thousands",
            "raise the container's limit (docker: --ulimit nofile=1048576)",
            "warning",
        )


@on_member("adapt")
def arguments(context: PreflightContext) -> Iterable[Finding]:
    """Check the environment files that the kubelet's unit reads. An unknown flag stops the kubelet."""
    texts = context.texts(ENVIRONMENT_FILES)
    effective = effective_environment_file(texts)
    for path, text in texts.items():
        flags = re.search(r"^KUBELET_EXTRA_ARGS=[\"']?([^\"'\n]+)", text, re.MULTILINE)
        if flags and path != effective:
            yield Finding(
                "KubeletExtraArgs",
                f"the kubelet flags in {path} have no effect: {effective} sets KUBELET_EXTRA_ARGS too",
                f"move the flags to {effective}, or remove KUBELET_EXTRA_ARGS from {path}",
                "warning",
            )
        elif flags and not context.is_managed:
            yield Finding(
                "KubeletExtraArgs",
                f"{path} adds kubelet flags that are not in the cluster's configuration: {flags[1]}",
                f"mv {path} {path}.old, and set the flags that you need in node.kubeletExtraArgs",
                "warning",
            )


@on_member("adapt")
def drop_ins(context: PreflightContext) -> Iterable[Finding]:
    """Check for drop-ins that other software or the user has added to the cluster's units."""
    for unit, path, text in _foreign_drop_ins(context):
        if _UNIT_PROXY.search(text) and not _UNIT_NO_PROXY.search(text):
            yield Finding(
                "ProxyUnit",
                f"{path} sets a proxy, which also applies to requests to the cluster",
                f"printf '\\n[Service]\\nEnvironment=NO_PROXY={bypass(context)}\\n' >> {path}; "
                "systemctl daemon-reload (then restart the service if it is running)",
            )
        elif (unit in UNITS and not context.is_managed) or re.search(r"^ExecStart=", text, re.MULTILINE):
            yield Finding(
                f"DropIn-{path.rpartition('/')[2]}",
                f"{path} changes the settings of a unit that kubeboot installs",
                f"rm {path}; systemctl daemon-reload",
                "warning",
            )


def _foreign_drop_ins(context: PreflightContext) -> Iterable[tuple[str, str, str]]:
    """Yield each foreign drop-in's unit, path and content. Files in `service.d` apply to all services."""
    for unit in (*UNITS, "service"):
        if unit == containerd.UNIT and context.node.cri_socket:
            continue
        directories = (f"{parent}/{unit}.d" for parent in config_dirs.UNIT_DIRS)
        for path, text in config_dirs.read_config_files(context, directories):
            if path.rpartition("/")[2] not in OUR_DROP_INS:
                yield unit, path, text


def bypass(context: PreflightContext) -> str:
    """Return the value of NO_PROXY for this cluster."""
    networking = context.spec.networking
    addresses = (address for nic in context.facts.nics for address in nic.addresses)
    own_network = next((a for a in addresses if a.startswith(f"{context.node.address}/")), "")
    subnets = filter(None, (networking.pod_subnet, networking.service_subnet))
    own = own_network or context.node.address
    return ",".join(("127.0.0.1", "localhost", *subnets, own, f".{networking.dns_domain}", ".svc"))


CHECKS: tuple[Check, ...] = (
    command, logins, services, open_files, arguments, drop_ins,
)  # fmt: skip
