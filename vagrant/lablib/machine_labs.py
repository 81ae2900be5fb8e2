"""Creates and removes labs: the work that `vagrant/lab` does around `vagrant up` and `vagrant destroy`."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import shutil
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from kubeboot.base import errors
from lablib import (
    machine_box,
    machine_docker,
    machine_egress,
    machine_host,
    machine_image,
    machine_libvirt,
    machine_requests,
    machine_share,
    machine_state,
    machine_subnets,
    machine_vagrant,
    machine_vagrant_vms,
    machine_vm,
    machine_vm_image,
    machine_vm_share,
    requirements,
)
from lablib.machine_state import VAGRANT_VMS, Lab, Machine
from lablib.machine_vagrant import CHECKOUT, vagrant
from lablib.progress import say


def up(
    name: str,
    control_planes: int,
    workers: int,
    provider: str,
    bundle: Path | None,
    balancers: int = 0,
    etcd: int = 0,
    *,
    ipv6: bool = False,
    suites: Sequence[str] = (),
    arch: str = "",
    internet: bool = False,
) -> Lab:
    """Start a lab with at least these machines. On failure, remove whatever this call created.

    New machines are assigned the Debian releases in `suites` in round-robin order.
    """
    started = time.monotonic()
    machine_requests.check(
        name, provider, (control_planes, workers), ipv6=ipv6, suites=suites, arch=arch, internet=internet
    )
    with machine_host.docker_in_use(), machine_state.locked(name):
        lab = machine_requests.load_own(name)
        requirements.ensure(
            provider, builds=False, arch=arch, builds_box=machine_box.is_wanted(provider, lab)
        )
        if provider == "docker":
            machine_host.prepare_kernel()
        known = lab.machines if lab and lab.ssh_config.exists() else ()
        with _undone_on_failure(name, known):
            lab = lab or create(name, provider, ipv6=ipv6, arch=arch, internet=internet)
            lab = described(lab, control_planes, workers, balancers, etcd, suites)
            lab = prepare_boot(lab, bundle)
            _boot(lab)
    new = len(lab.machines) - len(known)
    say(f"lab `{name}`: {len(lab.machines)} machines ({new} new) up in {time.monotonic() - started:.1f} s")
    return lab


def fetch(suites: Sequence[str] = ()) -> None:
    """Prepare the machine images, and kubeboot's Python dependencies for them."""
    with machine_host.docker_in_use():
        for suite in suites or (machine_image.DEFAULT_SUITE,):
            python = machine_share.Python(machine_image.python_version(suite), machine_image.ensure(suite))
            machine_share.packages(CHECKOUT, python)


def add_network(name: str) -> tuple[str, str]:
    """Add a closed Docker network to a lab, and return its name and subnet. `down` removes it."""
    lab = machine_state.require(name)
    with machine_state.locked(machine_state.SUBNETS, wait=True):
        network = f"{lab.prefix}.{len(machine_docker.networks(name))}"
        subnets = machine_subnets.free("docker")
        subnet = machine_docker.create_network(network, name, subnets, ipv6=lab.ipv6)
    if not lab.internet:
        machine_egress.close(name)
    return network, subnet


def down(name: str, *, anybodys: bool = False) -> bool:
    """Remove a lab and all of its resources. Return False if there was nothing to remove."""
    machine_state.check_name(name)
    with machine_state.locked(name, wait=True):
        lab = machine_state.load(name) if anybodys else machine_requests.load_own(name)
        docker = machine_host.docker_answers()
        traces = machine_docker.labels() if docker else set()
        if lab is None and name not in traces and not machine_state.directory(name).exists():
            return False
        _remove(name, lab, docker)
    say(f"removed lab `{name}`")
    return True


def _remove(name: str, lab: Lab | None, docker: bool) -> None:
    if lab is not None and lab.provider in VAGRANT_VMS:
        machine_vagrant_vms.destroy(lab)
        machine_vagrant_vms.forget(lab)
        return
    if lab is not None and lab.provider == "qemu":
        machine_vm.stop(lab)
    if docker:
        machine_docker.remove(name)  # all that Vagrant knows about containers is in the lab's directory
        if lab is None or lab.provider == "docker":
            machine_egress.remove(name)
    shutil.rmtree(machine_state.directory(name), ignore_errors=True)


def all_names() -> list[str]:
    """Return the names of all labs that have saved state or Docker resources."""
    traces = machine_docker.labels() if machine_host.docker_answers() else set()
    return sorted(traces | set(machine_state.names()))


def sync(name: str, bundle: Path | None) -> None:
    """Update kubeboot and the bundle on running machines from this checkout."""
    with machine_state.locked(name, wait=True):
        lab = machine_state.require(name)
        _refresh(lab, bundle)
        if lab.provider in VAGRANT_VMS and (running := machine_vagrant.running(lab)):
            vagrant(lab, "provision", *running)  # The others are updated when they start.


def prepare_boot(lab: Lab, bundle: Path | None) -> Lab:
    """Provide the machines' images and share, and save and return the lab."""
    if lab.provider == "libvirt" and not lab.internet:
        machine_egress.refuse(lab.name, machine_libvirt.ways_out(lab))
    lab = machine_vagrant_vms.with_box(lab) if lab.provider in VAGRANT_VMS else _with_images(lab)
    _refresh(lab, bundle)
    return lab


def _refresh(lab: Lab, bundle: Path | None) -> None:
    share = lab.directory / "share"
    if lab.provider == "docker":
        pythons = (machine_share.Python(machine_image.python_version(m.suite), m.image) for m in lab.machines)
        machine_share.refresh(share, CHECKOUT, tuple(dict.fromkeys(pythons)), bundle)
        return
    machine_vm_share.refresh(share, CHECKOUT, bundle)
    if lab.provider in VAGRANT_VMS:
        machine_vm_share.write_settings(share, lab)


def create(name: str, provider: str, *, ipv6: bool = False, arch: str = "", internet: bool) -> Lab:
    """Save and return a new lab with a subnet of its own, and without machines."""
    if provider == "docker":
        machine_docker.remove(name)  # leftovers of an earlier run
    with machine_state.locked(machine_state.SUBNETS, wait=True):
        lab = Lab(name, provider, str(CHECKOUT), subnet="", ipv6=ipv6, arch=arch, internet=internet)
        subnets = machine_subnets.free(provider)
        if provider == "docker":
            subnet = machine_docker.create_network(lab.prefix, name, subnets, ipv6=ipv6)
        elif not (subnet := next(subnets, "")):
            raise errors.KubebootError(
                f"the host's routes and other labs use all of {' and '.join(map(str, machine_state.POOL))}",
                hint="remove one of the labs that `vagrant/lab list` shows, or one of those routes",
            )
        lab = dataclasses.replace(lab, subnet=subnet)
        machine_state.save(lab)
    return lab


def described(
    lab: Lab, control_planes: int, workers: int, balancers: int, etcd: int = 0, suites: Sequence[str] = ()
) -> Lab:
    """Add the requested machines to the lab's existing ones, and save and return the lab."""
    wanted = machine_state.layout(lab.subnet, control_planes, workers, balancers, etcd, ipv6=lab.ipv6)
    in_turn = itertools.cycle(
        suites or (machine_image.DEFAULT_SUITE if lab.provider == "docker" else machine_vm_image.SUITE,)
    )
    new = [dataclasses.replace(m, suite=next(in_turn)) for m in wanted if lab.machine(m.name) is None]
    numbered = sorted((*lab.machines, *new), key=lambda m: (m.role, len(m.name), m.name))
    lab = dataclasses.replace(lab, machines=tuple(numbered))
    machine_state.save(lab)
    return lab


def _with_images(lab: Lab) -> Lab:
    """Assign a Docker image to each new container, and save and return the lab."""
    if lab.provider != "docker":
        return lab
    images = {suite: machine_image.ensure(suite) for suite in {m.suite for m in lab.machines if not m.image}}
    machines = tuple(dataclasses.replace(m, image=m.image or images[m.suite]) for m in lab.machines)
    lab = dataclasses.replace(lab, machines=machines)
    machine_state.save(lab)
    return lab


def _boot(lab: Lab) -> None:
    """Start the machines that are not running, in parallel, and save their SSH configuration."""
    if lab.provider == "qemu":
        machine_vm.boot(lab)
        return
    if lab.provider in VAGRANT_VMS:
        if lab.provider == "virtualbox" and not lab.internet:
            say("warning: VirtualBox's machines can reach addresses outside the lab")
        machine_vagrant.write_vagrantfile(lab)
        machine_vagrant.up(lab)  # The provisioner updates the share and the SSH configuration.
        return
    if not lab.internet:
        machine_egress.close(lab.name)
    if not (lab.ssh_config.exists() and _all_running(lab)):
        machine_vagrant.write_vagrantfile(lab)
        machine_vagrant.up(lab)
        machine_vagrant.note_ssh_config(lab)
    if not lab.internet:
        machine_egress.refuse(lab.name, machine_egress.container_ways_out(lab.name))


def _all_running(lab: Lab) -> bool:
    return set(machine_docker.running(lab.name)) == {f"{lab.prefix}-{m.name}" for m in lab.machines}


@contextlib.contextmanager
def _undone_on_failure(name: str, known: tuple[Machine, ...]) -> Iterator[None]:
    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        yield
    except BaseException:
        say("startup failed; removing the newly created resources")
        try:
            _undo(name, known)
        except errors.KubebootError as error:  # It must not hide the cause of the first failure.
            say(f"warning: {error.message}\nhint: {error.hint}")
        raise
    finally:
        signal.signal(signal.SIGTERM, before)


def _undo(name: str, known: tuple[Machine, ...]) -> None:
    lab = machine_state.load(name)
    if lab is None or not known:
        _remove(name, lab, machine_host.docker_answers())
        return
    doomed = [m.name for m in lab.machines if m not in known]
    if doomed and lab.provider in VAGRANT_VMS:
        machine_vagrant_vms.destroy(lab, *doomed)
    elif doomed:
        with contextlib.suppress(errors.KubebootError):
            vagrant(lab, "destroy", "--force", *doomed)
    if lab.provider == "docker":
        machine_docker.remove(name, frozenset(f"{lab.prefix}-{m.name}" for m in known))
    machine_state.save(dataclasses.replace(lab, machines=known))
