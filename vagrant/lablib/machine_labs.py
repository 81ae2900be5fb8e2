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

from kubeboot import errors
from lablib import (
    machine_docker,
    machine_egress,
    machine_host,
    machine_image,
    machine_share,
    machine_state,
    machine_vagrant,
    machine_vm,
    machine_vm_image,
    machine_vm_share,
    requirements,
)
from lablib.machine_state import Lab, Machine
from lablib.machine_vagrant import CHECKOUT, vagrant
from lablib.progress import say

_PYTHON_OF_THE_BOX = "3.11"
"""libvirt and VirtualBox machines boot a Debian 12 box."""
_SUITE_OF_PROVIDER = {"docker": machine_image.DEFAULT_SUITE, "qemu": machine_vm_image.SUITE}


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
    machine_state.check_name(name)
    if provider == "qemu" and (control_planes, workers) != (1, 0):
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
    with machine_host.docker_in_use(), machine_state.locked(name):
        if lab := _load_own(name):
            _refuse_other_network(lab, ipv6=ipv6, internet=internet)
        requirements.ensure(provider, builds=False, arch=arch)
        if provider == "docker":
            machine_host.prepare_kernel()
        known = lab.machines if lab and lab.ssh_config.exists() else ()
        with _undone_on_failure(name, known):
            lab = lab or _create(name, provider, ipv6=ipv6, arch=arch, internet=internet)
            lab = _described(lab, control_planes, workers, balancers, etcd, suites)
            lab = _with_images(lab)
            _refresh(lab, bundle)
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
        subnets = machine_state.free_subnets(machine_docker.taken_subnets())
        subnet = machine_docker.create_network(network, name, subnets, ipv6=lab.ipv6)
    if not lab.internet:
        machine_egress.close(name)
    return network, subnet


def down(name: str, *, anybodys: bool = False) -> bool:
    """Remove a lab and all of its resources. Return False if there was nothing to remove."""
    machine_state.check_name(name)
    with machine_state.locked(name, wait=True):
        lab = machine_state.load(name) if anybodys else _load_own(name)
        docker = machine_host.docker_answers()
        traces = machine_docker.labels() if docker else set()
        if lab is None and name not in traces and not machine_state.directory(name).exists():
            return False
        _remove(name, lab, docker)
    say(f"removed lab `{name}`")
    return True


def _remove(name: str, lab: Lab | None, docker: bool) -> None:
    if lab is not None and lab.provider == "qemu":
        machine_vm.stop(lab)
    elif lab is not None and lab.provider != "docker" and shutil.which("vagrant"):
        with contextlib.suppress(errors.KubebootError):
            vagrant(lab, "destroy", "--force")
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
        _refresh(machine_state.require(name), bundle)


def _refresh(lab: Lab, bundle: Path | None) -> None:
    if lab.provider == "qemu":
        machine_vm_share.refresh(lab.directory / "share", CHECKOUT, bundle)
        return
    pythons = dict.fromkeys(_python(lab, machine) for machine in lab.machines)
    machine_share.refresh(lab.directory / "share", CHECKOUT, tuple(pythons), bundle)
    if lab.provider != "docker" and lab.ssh_config.exists():
        vagrant(lab, "rsync")


def _python(lab: Lab, machine: Machine) -> machine_share.Python:
    if lab.provider != "docker":
        return machine_share.Python(_PYTHON_OF_THE_BOX)
    return machine_share.Python(machine_image.python_version(machine.suite), machine.image)


def _load_own(name: str) -> Lab | None:
    """Load a lab. Refuse one of another checkout, which would be removed or get this checkout's code."""
    lab = machine_state.load(name)
    if lab is not None and lab.checkout != str(CHECKOUT) and Path(lab.checkout).is_dir():
        raise errors.Occupied(
            f"the lab `{name}` belongs to {lab.checkout}",
            hint=f"choose another --name, or remove it there: {lab.checkout}/vagrant/lab down --name {name}",
        )
    return lab


def _refuse_other_network(lab: Lab, *, ipv6: bool, internet: bool) -> None:
    hint = f"remove it first: vagrant/lab down --name {lab.name}"
    if ipv6 and not lab.ipv6:
        raise errors.UsageProblem(f"the lab `{lab.name}` exists and has no IPv6 addresses", hint=hint)
    if internet != lab.internet:
        how = "with" if lab.internet else "without"
        raise errors.UsageProblem(f"the lab `{lab.name}` was created {how} --internet", hint=hint)


def _create(name: str, provider: str, *, ipv6: bool, arch: str, internet: bool) -> Lab:
    lab = Lab(name, provider, str(CHECKOUT), subnet="", ipv6=ipv6, arch=arch, internet=internet)
    if provider == "docker":
        machine_docker.remove(name)  # leftovers of an earlier run
        with machine_state.locked(machine_state.SUBNETS, wait=True):
            subnets = machine_state.free_subnets(machine_docker.taken_subnets())
            subnet = machine_docker.create_network(lab.prefix, name, subnets, ipv6=ipv6)
            lab = dataclasses.replace(lab, subnet=subnet)
            machine_state.save(lab)
        return lab
    with machine_state.locked(machine_state.SUBNETS, wait=True):
        labs = (machine_state.load(other) for other in machine_state.names())
        lab = dataclasses.replace(lab, subnet=next(machine_state.free_subnets(o.subnet for o in labs if o)))
        machine_state.save(lab)
    return lab


def _described(
    lab: Lab, control_planes: int, workers: int, balancers: int, etcd: int = 0, suites: Sequence[str] = ()
) -> Lab:
    """Add the requested machines to the lab's existing ones, and save and return the lab."""
    wanted = machine_state.layout(lab.subnet, control_planes, workers, balancers, etcd, ipv6=lab.ipv6)
    in_turn = itertools.cycle(suites or (_SUITE_OF_PROVIDER.get(lab.provider, "bookworm"),))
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
    if lab.provider != "docker" and not lab.internet:
        say(f"warning: {lab.provider} machines may be able to reach addresses outside the lab")
    has_host_rules = lab.provider == "docker" and not lab.internet
    if has_host_rules:
        machine_egress.close(lab.name)
    if not (lab.ssh_config.exists() and lab.provider == "docker" and _all_running(lab)):
        machine_vagrant.write_vagrantfile(lab)
        machine_vagrant.up(lab)
        machine_vagrant.note_ssh_config(lab)
    if has_host_rules:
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
        _undo(name, known)
        raise
    finally:
        signal.signal(signal.SIGTERM, before)


def _undo(name: str, known: tuple[Machine, ...]) -> None:
    lab = machine_state.load(name)
    if lab is None or not known:
        _remove(name, lab, machine_host.docker_answers())
        return
    if doomed := [m.name for m in lab.machines if m not in known]:
        with contextlib.suppress(errors.KubebootError):
            vagrant(lab, "destroy", "--force", *doomed)
    if lab.provider == "docker":
        machine_docker.remove(name, frozenset(f"{lab.prefix}-{m.name}" for m in known))
    machine_state.save(dataclasses.replace(lab, machines=known))
