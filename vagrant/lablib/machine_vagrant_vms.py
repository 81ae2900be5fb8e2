"""What the labs of libvirt and VirtualBox need before `vagrant up`, and around `vagrant destroy`."""

from __future__ import annotations

import dataclasses
import shutil

from kubeboot.base import errors
from lablib import machine_box, machine_libvirt, machine_state, machine_vagrant, requirements
from lablib.machine_state import PLAIN, Lab
from lablib.progress import say


def with_box(lab: Lab) -> Lab:
    """Assign the box, and in a new lab also the hypervisor. Save and return the lab."""
    is_new = not lab.box
    if machine_box.is_wanted(lab.provider, lab):
        box = machine_box.ensure()
        lab = dataclasses.replace(
            lab, box=machine_box.NAME, box_url=f"file://{box.catalog}", box_version=box.version
        )
    elif is_new:
        lab = dataclasses.replace(lab, box=machine_box.named())
    if is_new and lab.provider == "libvirt" and machine_libvirt.needs_emulation():
        say("warning: KVM does not work on this host, so the VMs are emulated, and over ten times slower")
        lab = dataclasses.replace(lab, emulated=True)
    machine_state.save(lab)
    return lab


def destroy(lab: Lab, *names: str) -> None:
    """Destroy some or all VMs. After a failure the lab's state must stay, because nothing else finds them."""
    if not (lab.vagrant_directory / "Vagrantfile").exists():
        return
    try:
        requirements.install(lab.provider, builds=False)
        if lab.name != PLAIN:
            machine_vagrant.write_vagrantfile(lab)  # The checkout that created the lab may be gone.
        if lab.provider == "libvirt" and not names:
            machine_libvirt.remove_domains(lab)
        machine_vagrant.vagrant(lab, "destroy", "--force", *names)
    except errors.KubebootError as error:
        raise errors.KubebootError(
            f"cannot destroy the VMs of the lab `{lab.name}`, so it is kept: {error.message}",
            hint=f"{error.hint or 'fix the cause'}; then run `vagrant/lab down --name {lab.name}`",
        ) from None


def forget(lab: Lab) -> None:
    """Remove what remains of a lab after Vagrant has destroyed all of its VMs."""
    if lab.provider == "libvirt" and machine_libvirt.answers():
        machine_libvirt.remove_leftovers(lab)
    shutil.rmtree(lab.directory, ignore_errors=True)
