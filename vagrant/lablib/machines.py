"""The lab's commands that change or enter machines, from `lab up` to `lab down`."""

from __future__ import annotations

import concurrent.futures
import os
import sys
from pathlib import Path

import click

from kubeboot import errors
from lablib import (
    build,
    lock,
    machine_docker,
    machine_host,
    machine_image,
    machine_labs,
    machine_logs,
    machine_state,
    machine_vagrant,
    machine_vm,
    machine_vm_share,
    requirements,
)
from lablib.machine_notes import NAME
from lablib.machine_state import Lab
from lablib.progress import say

_PROVIDERS = ("docker", "libvirt", "virtualbox", "qemu")
_ADDONS = click.option("--addons", is_flag=True, help="With the bundle that has the images of addons.")


@click.command()
@NAME
@click.option("--control-planes", type=click.IntRange(0, 9), default=1, show_default=True)
@click.option("--workers", type=click.IntRange(0, 99), default=0, show_default=True)
@click.option("--lb", type=click.IntRange(0, 9), default=0, show_default=True, help="Balancers alone.")
@click.option("--etcd", type=click.IntRange(0, 9), default=0, show_default=True, help="etcd alone.")
@click.option("--provider", type=click.Choice(_PROVIDERS), default="docker", show_default=True)
@click.option(
    "--build/--no-build", "with_bundle", default=True, help="Build the bundle first if it is not there."
)
@click.option("--ipv6", is_flag=True, help="Machines have an IPv6 address beside their IPv4 address.")
@click.option(
    "--debian",
    "suites",
    type=click.Choice(list(machine_image.SUITES)),
    multiple=True,
    help="The Debian release of new containers. Given more than once, machines get the releases in turn.",
)
@click.option("--arch", type=click.Choice(["arm64"]), help="Emulate this architecture (QEMU only).")
@click.option(
    "--since",
    type=click.Choice(lock.earlier_minors()),
    help="The bundle also has the Kubernetes minor versions since this one.",
)
@_ADDONS
def up(
    name: str,
    control_planes: int,
    workers: int,
    lb: int,
    etcd: int,
    provider: str,
    with_bundle: bool,
    ipv6: bool,
    suites: tuple[str, ...],
    arch: str | None,
    since: str | None,
    addons: bool,
) -> None:
    """Boot machines; those that run already are left alone, and get the newest kubeboot."""
    known = machine_state.load(machine_state.check_name(name))
    provider = known.provider if known else provider
    arch = known.arch if known else arch or ""
    requirements.ensure(provider, builds=with_bundle, since=since or "", addons=addons)
    bundle = _built_beside(provider, suites, arch, since or "", addons=addons) if with_bundle else None
    machine_labs.up(
        name, control_planes, workers, provider, bundle, lb, etcd, ipv6=ipv6, suites=suites, arch=arch
    )


@click.command()
@click.option("--provider", type=click.Choice(_PROVIDERS), default="docker", show_default=True)
def prepare(provider: str) -> None:
    """Install what `build` and `up` need on this computer, which they do themselves, too."""
    requirements.ensure(provider, builds=True)


@click.command()
@NAME
@_ADDONS
def sync(name: str, addons: bool) -> None:
    """Give running machines the kubeboot and the bundle of this checkout."""
    lab = machine_state.require(name)
    is_virtual = lab.provider == "qemu"
    bundle = machine_vm_share.built_bundle(lab.arch, addons=addons) if is_virtual else _built(addons=addons)
    machine_labs.sync(name, bundle)


@click.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.option("--name", "lab_name", default="lab", show_default=True, help="Which lab.", metavar="LAB")
@click.argument("machine")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def ssh(lab_name: str, machine: str, command: tuple[str, ...]) -> None:
    """Run a command on MACHINE: its exit status, stdin, stdout and stderr are passed through.

    One argument is a shell's command line ('ls | wc -l'); of several, each reaches the command as it is.
    Without a command: a shell.
    """
    lab = _with(machine_state.require(lab_name), machine)
    command = command[1:] if command[:1] == ("--",) else command
    if not command:
        config = str(lab.ssh_config)
        os.execvp("ssh", ["ssh", "-F", config, machine])  # noqa: S606 - a terminal's shell is ssh's own business
    argv = command if len(command) > 1 else ("sh", "-c", command[0])
    host = machine_vagrant.connect(lab, machine)
    try:
        status = host.run(argv, sys.stdin.buffer, sys.stdout.buffer, sys.stderr.buffer)
    finally:
        host.close()
    sys.exit(status)


@click.command()
@NAME
def kubeconfig(name: str) -> None:
    """Print the administrator's kubeconfig of the first control plane that has one."""
    lab = machine_state.require(name)
    for machine in lab.machines:
        if machine.role == "control_plane":
            host = machine_vagrant.connect(lab, machine.name)
            found = host.read("/etc/kubernetes/admin.conf")
            host.close()
            if found:
                sys.stdout.buffer.write(found)
                return
    raise errors.KubebootError("no control plane has an admin.conf", hint="run `kubeboot init` on one first")


@click.command()
@NAME
@click.argument("directory", type=click.Path(path_type=Path), required=False)
def logs(name: str, directory: Path | None) -> None:
    """Collect journals, containers' logs and states of all machines into DIRECTORY, and print its path."""
    lab = machine_state.require(name)
    click.echo(machine_logs.collect(lab, directory or Path(f"lab-logs-{name}")))


@click.command()
@NAME
@click.option("--all", "everything", is_flag=True, help="Every lab of this computer, other checkouts' too.")
@click.option(
    "--docker", is_flag=True, help="Also end a Docker daemon that a lab started, if nobody uses it."
)
def down(name: str, everything: bool, docker: bool) -> None:
    """Remove a lab: machines, their disks, its network, its state."""
    for each in machine_labs.all_names() if everything else [name]:
        if not machine_labs.down(each, anybodys=everything):
            say(f"there is no lab `{each}`")
    if docker:
        machine_host.stop_docker()


@click.command(name="list")
def list_labs() -> None:
    """Show all labs of this computer."""
    answers = machine_host.docker_answers()
    for name in machine_labs.all_names():
        lab = machine_state.load(name)
        if lab is None:
            click.echo(f"{name}\tleft over: remove it with `vagrant/lab down --name {name}`")
            continue
        up = _running(lab, answers)
        click.echo(f"{name}\t{lab.provider}\t{lab.subnet}\t{up}/{len(lab.machines)} running\t{lab.checkout}")


def _running(lab: Lab, docker: bool) -> int | str:
    """How many of its machines run, as far as this computer can tell."""
    if lab.provider == "qemu":
        return int(machine_vm.running(lab))
    return len(machine_docker.running(lab.name)) if lab.provider == "docker" and docker else "?"


def _built_beside(provider: str, suites: tuple[str, ...], arch: str, since: str, *, addons: bool) -> Path:
    """The bundle; what containers are made of is fetched at the same time."""
    if provider == "qemu":
        return machine_vm_share.built_bundle(arch, since=since, addons=addons)
    with concurrent.futures.ThreadPoolExecutor(max_workers=1) as beside:
        fetched = beside.submit(machine_labs.fetch, suites) if provider == "docker" else None
        bundle = build.build(since=since, addons=addons)
        if fetched:
            fetched.result()
        return bundle


def _built(*, addons: bool) -> Path | None:
    path = build.bundle_path(addons=addons)
    return path if path.exists() else None


def _with(lab: Lab, machine: str) -> Lab:
    if lab.machine(machine) is None:
        known = ", ".join(m.name for m in lab.machines)
        raise errors.UsageProblem(f"the lab `{lab.name}` has no machine `{machine}`", hint=f"it has {known}")
    return lab


COMMANDS = (up, prepare, sync, ssh, kubeconfig, logs, down, list_labs)
