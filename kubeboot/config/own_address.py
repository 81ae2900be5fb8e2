"""A machine's own address in the settings that all control planes share.

The settings contain a placeholder, which each machine replaces in its static pods.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.config.spec import ClusterSpec, Component

PLACEHOLDER = "<node-address>"
LISTENING = re.compile(r"bind-address|listen-[a-z-]+-urls|(initial-)?advertise-[a-z]+-urls")
"""The flags that work only with an address of the machine itself."""
SECTIONS = {
    "kube-apiserver": "api_server",
    "kube-controller-manager": "controller_manager",
    "kube-scheduler": "scheduler",
    "etcd": "etcd",
}
"""The configuration's section of each static pod."""
_IN_PATCH = re.compile(rf"""(\bhost["']?: *["']?|--({LISTENING.pattern})=)[^\s"']+""")
"""The host of a probe, or one of those flags."""


def fill_in(text: str, address: str) -> str:
    """Replace the placeholder with the address, which gets brackets if it is an IPv6 address in a URL."""
    in_url = f"[{address}]" if ":" in address else address
    return text.replace(f"//{PLACEHOLDER}", f"//{in_url}").replace(PLACEHOLDER, address)


def _replace(text: str, addresses: Iterable[str]) -> str:
    for address in filter(None, addresses):
        part = r"[\w.:]" if ":" in address else r"[\w.]"
        literal = re.escape(address)
        text = re.sub(rf"(?<=//)\[{literal}\]|(?<!{part}){literal}(?!{part})", PLACEHOLDER, text)
    return text


def in_flag(name: str, value: str, addresses: Iterable[str]) -> str:
    """Return the value with the placeholder for these addresses, if the component listens on them."""
    return _replace(value, addresses) if LISTENING.fullmatch(name) else value


def in_patch(patch: str, addresses: tuple[str, ...]) -> str:
    """Return the patch with the placeholder for these addresses in its probes and listening flags."""
    return _IN_PATCH.sub(lambda match: _replace(match[0], addresses), patch)


def generalize(spec: ClusterSpec, control_planes: Iterable[str], *, are_lost: bool = False) -> ClusterSpec:
    """Return the spec with the placeholder wherever a component listens on one of these addresses.

    `are_lost`: the machines are gone, so an API server that used their stacked etcd uses its own member.
    """
    addresses = tuple(control_planes)

    def value(name: str, text: str) -> str:
        is_lost_member = name == "etcd-servers" and are_lost and spec.etcd.external is None
        return _replace(text, addresses) if is_lost_member else in_flag(name, text, addresses)

    updates: dict[str, object] = {}
    for name in SECTIONS.values():
        section: Component = getattr(spec, name)
        flags = tuple(a.model_copy(update={"value": value(a.name, a.value)}) for a in section.extra_args)
        if flags != section.extra_args:
            updates[name] = section.model_copy(update={"extra_args": flags})
    patches = tuple(
        each.model_copy(update={"patch": in_patch(each.patch, addresses)})
        if each.target in SECTIONS
        else each
        for each in spec.patches.inline
    )
    if patches != spec.patches.inline:
        updates["patches"] = spec.patches.model_copy(update={"inline": patches})
    return spec.model_copy(update=updates) if updates else spec
