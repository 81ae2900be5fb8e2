"""Rules for the sysctls, kernel modules, packages and services of pools and hosts."""

from __future__ import annotations

import re
from collections.abc import Iterator

from kubeboot.config import derived, endpoint, sysctls
from kubeboot.config.problems import FieldPath, Problem, quote_value
from kubeboot.config.spec import ClusterSpec, MachineSettings
from kubeboot.config.syntax import unit_name

_NAMES = {
    "modules": (r"\w[\w-]{0,54}", "a kernel module", "write it like `iscsi_tcp`, without options or `.ko`"),
    "packages": (
        r"(?!.*\.(deb|rpm)$)[A-Za-z0-9][\w.+-]{0,199}(?<!-)(:[a-z0-9]+)?",
        "a package",
        "write it like `open-iscsi`, without a version or a pattern",
    ),
    "services": (
        r"(?!.*\.(swap|device|slice|scope)$)\w[\w:.\\-]{0,99}(@\w[\w:.\\-]{0,99})?",
        "a systemd unit that can be started",
        "write it like `iscsid` or `fstrim.timer`",
    ),
}
_OWN_PACKAGES = re.compile(
    r"(kubelet|kubeadm|kubernetes[\d.]*(-(cni|kubeadm|master|node))?|containerd(\.io)?|etcd(-server)?)(:.*)?"
)
_OWN_UNITS = re.compile(r"(kubelet|containerd|etcd|kubeboot-.*|k3s.*|rke2-.*)\.\w+")
_SHUTDOWN = re.compile(
    r"(systemd-)?(emergency|exit|halt|hibernate|kexec|poweroff|(soft-)?reboot|rescue|shutdown|suspend)\.\w+"
)
_KEY = re.compile(r"[a-z]\w*(\.[\w:@+-]+(/[\w:@+-]+)*)+", re.ASCII)
_ALWAYS = re.compile(r"kernel\.modules_disabled|net\.ipv4\.conf\.default\.forwarding")
_FOR_IPV6 = re.compile(r"net\.ipv6\.conf\.(all|default)\.(forwarding|disable_ipv6)")
_CHOSEN_BY = {"flannel": ("networking", "podNetwork"), "kube-proxy": ("networking", "kubeProxy")}


def check(spec: ClusterSpec) -> Iterator[Problem]:
    places: dict[FieldPath, MachineSettings] = {("pools", name): pool for name, pool in spec.pools.items()}
    places |= {("hosts", number): host for number, host in enumerate(spec.hosts)}
    for at, settings in places.items():
        yield from _names(at, settings)
        keys = [*map(sysctls.canonical, settings.sysctls)]
        for (spelling, value), key in zip(settings.sysctls.items(), keys, strict=True):
            path = (*at, "sysctls", spelling)
            if not _KEY.fullmatch(key):
                yield Problem(path, "is not the key of a sysctl", "write it like `vm.max_map_count`")
            elif keys.count(key) > 1:
                yield Problem(path, f"`{key}` is listed twice, with different spellings", "keep one of them")
            elif not str(value).replace("\t", " ").isprintable():
                yield Problem(path, "must be one line of printable characters")
            else:
                yield from _own_sysctl(spec, path, key, str(value).strip())


def _names(at: FieldPath, settings: MachineSettings) -> Iterator[Problem]:
    for field, (pattern, kind, fix) in _NAMES.items():
        for number, name in enumerate(getattr(settings, field)):
            path, shown = (*at, field, number), quote_value(name)
            if not re.fullmatch(pattern, name, re.ASCII):
                yield Problem(path, f"{shown} is not the name of {kind}", fix)
            elif (field == "packages" and _OWN_PACKAGES.fullmatch(name)) or (
                field == "services" and _OWN_UNITS.fullmatch(unit_name(name))
            ):
                yield Problem(path, f"{shown} would conflict with what kubeboot itself runs", "remove it")
            elif field == "services" and _SHUTDOWN.fullmatch(unit_name(name)):
                yield Problem(path, f"{shown} would stop the machine", "remove it")


def _own_sysctl(spec: ClusterSpec, path: FieldPath, key: str, value: str) -> Iterator[Problem]:
    needed, remove = f"kubeboot itself needs `{key}`", "remove the line"
    own = [*sysctls.SETTINGS, sysctls.CONNTRACK]
    own += [sysctls.LOOPBACK] if derived.value_at(spec.kube_proxy, sysctls.LOOPBACK_FIELD) else []
    setting = next((each for each in own if each.key == key), None)
    if setting and setting.minimum:
        if (sysctls.number(value) or 0) < setting.value:
            yield Problem(path, f"{needed} to be at least {setting.value}", "use a larger number")
    elif setting and setting.component not in endpoint.unused_components(spec):
        related = (_CHOSEN_BY[setting.component],) if setting.component else ()
        yield Problem(path, f"{needed}, and sets it to {setting.value}", remove, related_paths=related)
    elif _ALWAYS.fullmatch(key):
        yield Problem(path, needed, remove)
    elif _FOR_IPV6.fullmatch(key) and ":" in spec.networking.pod_subnet + spec.networking.service_subnet:
        yield Problem(path, f"{needed} for IPv6", remove)
