"""The lab of a plain `vagrant up`. The Vagrantfile runs these commands before and after Vagrant's own work.

With a named box and internet access, they also run on macOS.
"""

from __future__ import annotations

import os
import re

import click

from kubeboot.base import errors
from lablib import (
    machine_box,
    machine_labs,
    machine_requests,
    machine_state,
    machine_vagrant_vms,
    machine_vm_share,
    requirements,
)
from lablib.machine_state import PLAIN, Lab
from lablib.machine_vagrant import CHECKOUT

INTERNET = "KUBEBOOT_LAB_INTERNET"
_CONTROL_PLANES, _WORKERS = 1, 2
_DATA = CHECKOUT / "vagrant" / ".vagrant"
_LINK = _DATA / "lab"
"""The Vagrantfile finds the lab's directory through this link."""


@click.command(hidden=True)
@click.option("--provider", default="")
def before_vagrant(provider: str) -> None:
    """Check the host, and prepare the box, kubeboot and the description of the machines."""
    with machine_state.locked(PLAIN, wait=True):
        lab = machine_requests.load_own(PLAIN)
        provider = provider or (lab.provider if lab else _default_provider())
        if provider not in machine_state.VAGRANT_VMS:
            raise errors.UsageProblem(
                f"a plain `vagrant up` supports libvirt and virtualbox, but not {provider}",
                hint="use --provider libvirt, or run `vagrant/lab up` for containers",
            )
        internet = _has_internet(provider, lab)
        if lab:
            machine_requests.refuse_changes(lab, provider, internet=internet)
        requirements.ensure(provider, builds=not internet, builds_box=machine_box.is_wanted(provider, lab))
        bundle = None if internet else machine_vm_share.built_bundle("", addons=False)
        lab = lab or machine_labs.create(PLAIN, provider, internet=internet)
        _DATA.mkdir(exist_ok=True)
        _LINK.unlink(missing_ok=True)
        _LINK.symlink_to(lab.directory)
        lab = machine_labs.described(lab, _CONTROL_PLANES, _WORKERS, 0)
        machine_labs.prepare_boot(lab, bundle)


@click.command(hidden=True)
def after_vagrant() -> None:
    """Forget the machines that Vagrant has destroyed, and remove the lab with the last of them."""
    with machine_state.locked(PLAIN, wait=True):
        if (lab := machine_requests.load_own(PLAIN)) is None:
            return
        existing = {path.parts[-3] for path in _DATA.glob(f"machines/*/{lab.provider}/id")}
        if not existing:
            machine_vagrant_vms.forget(lab)
            _LINK.unlink(missing_ok=True)
        elif lab.ssh_config.exists():
            sections = re.split(r"(?m)^(?=Host )", lab.ssh_config.read_text())[1:]
            lab.ssh_config.write_text("".join(each for each in sections if each.split()[1] in existing))


def _default_provider() -> str:
    """The lab's own box works only with libvirt. Otherwise, prefer what is installed."""
    return "virtualbox" if machine_box.named() and not requirements.has_libvirt_plugin() else "libvirt"


def _has_internet(provider: str, lab: Lab | None) -> bool:
    value = os.environ.get(INTERNET, "")
    if value not in ("", "0", "1"):
        raise errors.UsageProblem(f"{INTERNET} is {value!r}", hint="set it to 1 or 0")
    if provider == "virtualbox" and value == "0":
        raise errors.UsageProblem("VirtualBox's machines always have a way out", hint=f"unset {INTERNET}")
    return value == "1" if value else lab.internet if lab else provider == "virtualbox"


COMMANDS = (before_vagrant, after_vagrant)
