"""Refuses a request for a lab that cannot be met, before anything is built or changed."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from kubeboot.base import errors
from lablib import machine_box, machine_state
from lablib.machine_state import PLAIN, Lab
from lablib.machine_vagrant import CHECKOUT


def check(
    name: str,
    provider: str,
    counts: tuple[int, int],
    *,
    ipv6: bool,
    suites: Sequence[str],
    arch: str,
    internet: bool,
) -> None:
    """Refuse what the provider or an existing lab cannot do. `counts` are control planes and workers."""
    if machine_state.check_name(name) == PLAIN:
        raise errors.UsageProblem(
            f"the name `{PLAIN}` is reserved for a plain `vagrant up`", hint="choose another --name"
        )
    if provider == "qemu" and counts != (1, 0):
        raise errors.UsageProblem(
            "a QEMU lab has exactly one machine",
            hint="use --control-planes 1 --workers 0, or another --provider",
        )
    if ipv6 and provider != "docker":
        raise errors.UsageProblem("--ipv6 is supported only for containers", hint="use --provider docker")
    if suites and provider != "docker":
        raise errors.UsageProblem("--debian is supported only for containers", hint="use --provider docker")
    if arch and provider != "qemu":
        raise errors.UsageProblem("--arch is supported only for QEMU", hint="use --provider qemu")
    if internet and provider == "qemu":
        raise errors.UsageProblem("--internet is not supported for QEMU", hint="use --provider docker")
    if lab := load_own(name):
        refuse_changes(lab, provider, ipv6=ipv6, internet=internet)


def load_own(name: str) -> Lab | None:
    """Load a lab. Refuse one of another checkout, which would be removed or get this checkout's code."""
    lab = machine_state.load(name)
    if lab is not None and lab.checkout != str(CHECKOUT) and Path(lab.checkout).is_dir():
        raise errors.Occupied(
            f"the lab `{name}` belongs to {lab.checkout}",
            hint=f"choose another --name, or remove it there: {lab.checkout}/vagrant/lab down --name {name}",
        )
    return lab


def refuse_changes(lab: Lab, provider: str, *, ipv6: bool = False, internet: bool) -> None:
    """Refuse a request for properties that an existing lab does not have."""
    access = "internet access" if lab.name == PLAIN else "--internet"
    differences = {
        f"with the provider {lab.provider}": provider != lab.provider,
        "without IPv6 addresses": ipv6 and not lab.ipv6,
        f"{'with' if lab.internet else 'without'} {access}": internet != lab.internet,
        f"from the box {lab.box}": lab.box and machine_box.named() not in ("", lab.box),
    }
    for how, differs in differences.items():
        if differs:
            raise errors.UsageProblem(
                f"the lab `{lab.name}` was created {how}",
                hint=f"remove it first: vagrant/lab down --name {lab.name}",
            )
