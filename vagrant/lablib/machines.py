"""The lab commands that change or access machines, from `lab up` to `lab down`."""

from __future__ import annotations

import concurrent.futures
import os
import sys
from pathlib import Path

import click

from kubeboot.base import errors
from lablib import (
    build,
    lock,
    machine_box,
    machine_docker,
    machine_host,
    machine_image,
    machine_labs,
    machine_libvirt,
    machine_logs,
    machine_requests,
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
_ADDONS = click.option("--addons", is_flag=True, help="Use the bundle that includes the addon images.")


@click.command()
@NAME
@click.option("--control-planes", type=click.IntRange(0, 9), default=1, show_default=True)
@click.option("--workers", type=click.IntRange(0, 99), default=0, show_default=True)
@click.option(
    "--lb",
    type=click.IntRange(0, 9),
    default=0,
    show_default=True,
    help="Number of dedicated load balancers.",
)
@click.option(
    "--etcd",
    type=click.IntRange(0, 9),
    default=0,
    show_default=True,
    help="Number of dedicated etcd machines.",
)
@click.option(
    "--provider", type=click.Choice(_PROVIDERS), help="[default: docker, or that of an existing lab]"
)
@click.option(
    "--build/--no-build", "with_bundle", default=True, help="Build the bundle first if it is missing."
)
@click.option(
    "--ipv6", is_flag=True, help="Give each machine an IPv6 address in addition to its IPv4 address."
)
@click.option(
    "--debian",
    "suites",
    type=click.Choice(list(machine_image.SUITES)),
    multiple=True,
    help="The Debian release of new containers. If repeated, releases are assigned round-robin.",
)
@click.option("--arch", type=click.Choice(["arm64"]), help="Emulate this architecture (QEMU only).")
@click.option(
    "--since",
    type=click.Choice(lock.first_minors()),
    help="Include more Kubernetes minor versions in the bundle, as in `lab build`.",
)
@_ADDONS
@click.option("--internet", is_flag=True, help="Let the machines reach addresses outside the lab.")
def up(
    name: str,
    control_planes: int,
    workers: int,
    lb: int,
    etcd: int,
    provider: str | None,
    with_bundle: bool,
    ipv6: bool,
    suites: tuple[str, ...],
    arch: str | None,
    since: str | None,
    addons: bool,
    internet: bool,
) -> None:
    """Start machines. Running ones are kept and get the latest kubeboot."""
    known = machine_state.load(machine_state.check_name(name))
    provider = provider or (known.provider if known else "docker")
    arch = known.arch if known else arch or ""
    machine_requests.check(
        name, provider, (control_planes, workers), ipv6=ipv6, suites=suites, arch=arch, internet=internet
    )
    builds_box = machine_box.is_wanted(provider, known)
    requirements.ensure(
        provider, builds=with_bundle, since=since or "", addons=addons, arch=arch, builds_box=builds_box
    )
    bundle = _built_beside(provider, suites, arch, since or "", addons=addons) if with_bundle else None
    machine_labs.up(
        name,
        control_planes,
        workers,
        provider,
        bundle,
        lb,
        etcd,
        ipv6=ipv6,
        suites=suites,
        arch=arch,
        internet=internet,
    )


@click.command()
@click.option("--provider", type=click.Choice(_PROVIDERS), default="docker", show_default=True)
def prepare(provider: str) -> None:
    """Install the host requirements. `build` and `up` also do this automatically."""
    requirements.install(provider, builds=True, builds_box=machine_box.is_wanted(provider, None))


@click.command()
@NAME
@_ADDONS
def sync(name: str, addons: bool) -> None:
    """Update kubeboot and the bundle on running machines from this checkout."""
    lab = machine_state.require(name)
    if lab.provider == "docker":
        bundle = _built(addons=addons)
    else:
        has_bundle = addons or (lab.directory / "share" / machine_state.BUNDLE).exists()
        bundle = machine_vm_share.built_bundle(lab.arch, addons=addons) if has_bundle else None
    machine_labs.sync(name, bundle)


@click.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.option(
    "--name", "lab_name", default="lab", show_default=True, help="The name of the lab.", metavar="LAB"
)
@click.argument("machine")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def ssh(lab_name: str, machine: str, command: tuple[str, ...]) -> None:
    """Run a command on MACHINE, passing through stdin, stdout, stderr and the exit status.

    A single argument is run as a shell command line ('ls | wc -l'). Multiple arguments are passed to the
    command unchanged. Without a command, open an interactive shell.
    """
    lab = _with(machine_state.require(lab_name), machine)
    command = command[1:] if command[:1] == ("--",) else command
    if not command:
        config = str(lab.ssh_config)
        os.execvp("ssh", ["ssh", "-F", config, machine])  # noqa: S606 - ssh handles the interactive terminal
    argv = command if len(command) > 1 else ("sh", "-c", command[0])
    host = machine_vagrant.connect(lab, machine)
    try:
        status = host.connection.stream(argv, sys.stdin.buffer, sys.stdout.buffer, sys.stderr.buffer)
    finally:
        host.close()
    sys.exit(status)


@click.command()
@NAME
def kubeconfig(name: str) -> None:
    """Print the admin kubeconfig from the first control plane that has one."""
    lab = machine_state.require(name)
    for machine in lab.booted:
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
    """Collect the journals, container logs and state of all machines into DIRECTORY, and print its path."""
    lab = machine_state.require(name)
    click.echo(machine_logs.collect(lab, directory or Path(f"lab-logs-{name}")))


@click.command()
@NAME
@click.option(
    "--all", "everything", is_flag=True, help="Remove all labs, including those of other checkouts."
)
@click.option(
    "--docker", is_flag=True, help="Also stop the Docker daemon if a lab started it and it is unused."
)
@click.option("--libvirt", is_flag=True, help="Do the same for libvirt's daemons.")
def down(name: str, everything: bool, docker: bool, libvirt: bool) -> None:
    """Remove a lab with its machines, disks, network and state."""
    for each in machine_labs.all_names() if everything else [name]:
        if not machine_labs.down(each, anybodys=everything):
            say(f"there is no lab `{each}`")
    if docker:
        machine_host.stop_docker()
    if libvirt:
        machine_libvirt.stop_daemon()


@click.command(name="list")
def list_labs() -> None:
    """List all labs on this host."""
    answers = machine_host.docker_answers()
    for name in machine_labs.all_names():
        lab = machine_state.load(name)
        if lab is None:
            click.echo(f"{name}\tleft over: remove it with `vagrant/lab down --name {name}`")
            continue
        up = _running(lab, answers)
        click.echo(f"{name}\t{lab.provider}\t{lab.subnet}\t{up}/{len(lab.machines)} running\t{lab.checkout}")


def _running(lab: Lab, docker: bool) -> int | str:
    """Return the number of running machines, or "?" if it cannot be determined."""
    if lab.provider == "qemu":
        return int(machine_vm.running(lab))
    return len(machine_docker.running(lab.name)) if lab.provider == "docker" and docker else "?"


def _built_beside(provider: str, suites: tuple[str, ...], arch: str, since: str, *, addons: bool) -> Path:
    """Build the bundle and return its path. Prepare the machine images for containers in parallel."""
    if provider != "docker":
        return machine_vm_share.built_bundle(arch, since=since, addons=addons)
    with concurrent.futures.ThreadPoolExecutor(max_workers=1) as beside:
        fetched = beside.submit(machine_labs.fetch, suites)
        bundle = build.build(since=since, addons=addons)
        fetched.result()
        return bundle


def _built(*, addons: bool) -> Path | None:
    path = build.bundle_path(addons=addons)
    return path if path.exists() else None


def _with(lab: Lab, machine: str) -> Lab:
    machines = [each.name for each in lab.booted or lab.machines]
    if machine not in machines:
        known = ", ".join(machines)
        raise errors.UsageProblem(
            f"the lab `{lab.name}` has no machine `{machine}`", hint=f"its machines are {known}"
        )
    return lab


COMMANDS = (up, prepare, sync, ssh, kubeconfig, logs, down, list_labs)
