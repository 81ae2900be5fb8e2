"""Checks proxies, limits and flags that the cluster's services inherit from the machine."""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable, Mapping

from kubeboot.artifacts.proxy_variables import is_exempt, proxy_variable
from kubeboot.base.quoting import arg
from kubeboot.components.effective.services import read_service
from kubeboot.components.kubelet.kubelet_service import ENVIRONMENT_FILES, effective_environment_file
from kubeboot.config import containerd, cri, endpoint
from kubeboot.host import batch_reads
from kubeboot.pki import addresses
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
_RUNTIME_UNITS = {
    "": containerd.UNIT,
    cri.CRIO_ENDPOINT: "crio.service",
    cri.DOCKER_ENDPOINT: "docker.service",
}
"""The service that pulls images, by the endpoint of the external runtime."""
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
    """Check the proxy in kubeboot's own environment. kubectl prefers NO_PROXY, and curl prefers no_proxy."""
    name = _proxy_name(context.environ)
    if not name:
        return
    upper = proxy_variable(context.environ, "no_proxy")
    lower = context.environ.get("no_proxy") or upper
    ranges = (*context.spec.networking.pod_ranges, *context.spec.networking.service_ranges)
    lacks_ranges = not all(is_exempt(upper, part) for part in ranges)
    if lacks_ranges or not all(is_exempt(each, _endpoint_host(context)) for each in (upper, lower)):
        parts = filter(None, re.split(r"[,\s]+", f"{upper},{lower},{bypass(context)}"))
        value = arg(",".join(dict.fromkeys(parts)), own=True)
        yield Finding(
            "ProxyBypass",
            f"{name} is set, so requests to the cluster's own addresses would go through that proxy; sudo "
            f"passes the variables on only with `sudo --preserve-env={arg(name)},NO_PROXY,no_proxy`",
            f"export NO_PROXY={value} no_proxy={value}",
            "error" if lacks_ranges else "warning",
        )


def _proxy_name(environment: Mapping[str, str]) -> str:
    return next((name for name in PROXY_VARIABLES if environment.get(name)), "")


@on_member("same")
def runtime(context: PreflightContext) -> Iterable[Finding]:
    """Check that the container runtime has a proxy if this machine uses one. A mirror replaces it."""
    node, name = context.node, _proxy_name(context.environ)
    files = [path for path, text in _login_files(context).items() if _SHELL_PROXY.search(text)]
    unit, is_ours = _RUNTIME_UNITS.get(node.cri_socket), not (node.cri_socket or node.keeps_containerd)
    if not (name or files) or not unit or not context.node.is_node:
        return
    has_mirror = any(each.mirrors or each.server for each in context.spec.registries)
    if has_mirror or (is_ours and context.spec.containerd.https_proxy) or _has_https_proxy(context, unit):
        return
    yield Finding(
        "ProxyRuntime",
        f"{f'{name} is set' if name else f'{files[0]} sets a proxy'}, but {unit} has no HTTPS proxy, so it "
        "pulls the images of your pods directly",
        "if registries need the proxy, "
        + (
            "set containerd.httpsProxy in the cluster's configuration, and apply it to every machine"
            if is_ours
            else f"set HTTPS_PROXY and NO_PROXY with `systemctl edit {arg(unit)}`, and restart that service"
        ),
        "warning",
    )


def _has_https_proxy(context: PreflightContext, unit: str) -> bool:
    """Docker can also have its proxy in a file. A stopped service will inherit systemd's defaults."""
    service = read_service(context.host, unit)
    if any(proxy_variable(each.environment, "https_proxy") for each in (service, service.after_restart())):
        return True
    if unit == "docker.service" and "https-proxy" in context.text("/etc/docker/daemon.json"):
        return True
    defaults = () if service.pid else config_dirs.read_manager_config(context)
    return any(_UNIT_PROXY.search(text) for _, text in defaults)


@on_member("same")
def units(context: PreflightContext) -> Iterable[Finding]:
    """Check that containerd and the kubelet do not send requests for the cluster to a proxy."""
    names = [unit for unit in UNITS if unit != containerd.UNIT or not context.node.cri_socket]
    found = batch_reads.read_together(functools.partial(read_service, context.host, unit) for unit in names)
    findings = []
    for unit, service in zip(names, found, strict=True):
        if name := _unlimited_proxy(service.after_restart().environment):
            path = service.unit.environment[name].path
            is_unit_file = path in service.unit.paths
            prefix = "[Service]\\nEnvironment=" if is_unit_file else ""
            message = f"{path} sets a proxy, which also applies to requests to the cluster"
            text = arg(f"\\n{prefix}NO_PROXY={arg(bypass(context))}\\n", own=True)
            hint = (
                f"printf {text} >> {arg(path)}; "
                "systemctl daemon-reload (then restart the service if it is running)"
            )
            is_drop_in = is_unit_file and path.endswith(".conf")
            findings.append(Finding("ProxyUnit", message, hint, "error" if is_drop_in else "warning"))
        elif context.is_managed and (name := _unlimited_proxy(service.environment)):
            message = f"{unit} runs with {name}, which also applies to requests to the cluster"
            hint = (
                f"systemctl daemon-reload && systemctl restart {arg(unit)} (if `systemctl show-environment` "
                "lists the proxy, first add NO_PROXY where it is set)"
            )
            findings.append(Finding("ProxyUnit", message, hint, "warning"))
    return dict.fromkeys(findings)


def _unlimited_proxy(environment: Mapping[str, str]) -> str:
    """Return the name of a proxy variable that applies to all requests, or an empty string."""
    return "" if proxy_variable(environment, "no_proxy") else _proxy_name(environment)


def _login_files(context: PreflightContext) -> dict[str, str]:
    names = (name for name in context.host.listdir(PROFILE_DIR) if name.endswith(".sh"))
    return context.texts((ENVIRONMENT_FILE, *(f"{PROFILE_DIR}/{name}" for name in names)))


@on_member("same")
def logins(context: PreflightContext) -> Iterable[Finding]:
    """Check for proxies in the environment of login shells, which kubectl uses."""
    texts = _login_files(context)
    if any(map(_SHELL_NO_PROXY.search, texts.values())):
        return
    for path in (path for path, text in texts.items() if _SHELL_PROXY.search(text)):
        yield Finding(
            "ProxyEnvironment",
            f"{path} sets a proxy for login shells, so kubectl would use it for the cluster's API",
            f"echo NO_PROXY={arg(bypass(context))} >> {ENVIRONMENT_FILE}",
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
                f"sed -i '/^DefaultLimitNOFILE/d' {arg(path)}; systemctl daemon-reexec",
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
                f"mv {arg(path)} {arg(path)}.old, and set the flags that you need in node.kubeletExtraArgs",
                "warning",
            )


@on_member("adapt")
def drop_ins(context: PreflightContext) -> Iterable[Finding]:
    """Check for drop-ins that other software or the user has added to the cluster's units."""
    for unit, path, text in _foreign_drop_ins(context):
        is_unexpected = unit in UNITS and not context.is_managed and not _UNIT_PROXY.search(text)
        if is_unexpected or re.search(r"^ExecStart=", text, re.MULTILINE):
            yield Finding(
                f"DropIn-{path.rpartition('/')[2]}",
                f"{path} changes the settings of a unit that kubeboot installs",
                f"rm {arg(path)}; systemctl daemon-reload",
                "warning",
                member_hint=f"unless the service depends on it, remove ExecStart= from {path}, "
                "then: systemctl daemon-reload",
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
    assigned = (address for nic in context.facts.nics for address in nic.addresses)
    own_network = next((a for a in assigned if a.startswith(f"{context.node.address}/")), "")
    subnets = filter(None, (networking.pod_subnet, networking.service_subnet))
    own = own_network or context.node.address
    names = (_endpoint_host(context), f".{networking.dns_domain}", ".svc")
    return ",".join(dict.fromkeys(("127.0.0.1", "localhost", *subnets, own, *names)))


def _endpoint_host(context: PreflightContext) -> str:
    return addresses.host_of(endpoint.control_plane_endpoint(context.spec, context.node.address))


CHECKS: tuple[Check, ...] = (
    command, runtime, units, logins, services, open_files, arguments, drop_ins,
)  # fmt: skip
