"""Install what the selected tests need, and run them."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from pytest import ExitCode

from tests.runner import TOP, changes, journeys, phases
from tests.runner.options import Options, parse
from tests.runner.phases import Phase

PACKAGES = {
    "git": "git",
    "curl": "curl",
    "openssl": "openssl",
    "ip": "iproute2",
    "ssh": "openssh-client",
    "sshd": "openssh-server",
    "kill": "procps",
    "patch": "patch",
    "tcsh": "tcsh",
    "fish": "fish",
    "nft": "nftables",
    "iptables-nft": "iptables",
    "busybox": "busybox",
    "shellcheck": "shellcheck",
    "virsh": "libvirt-clients",
}
"""The Debian package of each program that tests run."""
_STOP_DOCKER = "from lablib import machine_host; machine_host.stop_docker()"
_NOTHING_SELECTED = "error: no test matches; the long tests need --all, and --fast leaves out the slow ones"


def main(argv: Sequence[str]) -> int:
    options = parse(argv)
    planned = phases.plan(options)
    os.chdir(TOP)
    if options.stand_ins:
        os.environ["KUBEBOOT_TEST_STAND_INS"] = "1"
    if options.only_list:
        for phase in planned:
            print(f"== {phase.title}: pytest {shlex.join(phase.options)}", *phase.paths, sep="\n")
        return ExitCode.OK
    if {"--co", "--collect-only"} & set(options.for_pytest):
        results = [_pytest(phase) for phase in planned]
    else:
        results = _run(options, [phase for phase in planned if not _is_needless(options, phase)])
    if any(results) or (options.shard and not options.is_narrowed):
        return ExitCode.OK
    print(_NOTHING_SELECTED, file=sys.stderr)
    return ExitCode.NO_TESTS_COLLECTED


def _is_needless(options: Options, phase: Phase) -> bool:
    """Return whether the lab would be prepared although no selected test uses it."""
    if not (phase.has_machines and options.is_narrowed):
        return False
    collected = subprocess.run((*phase.command, "--collect-only"), capture_output=True)
    return collected.returncode == ExitCode.NO_TESTS_COLLECTED


def _run(options: Options, planned: Sequence[Phase]) -> list[bool]:
    _install_programs()
    has_checks = options.suite != "chaos" and not options.is_narrowed
    with _lab(options) if any(phase.has_machines for phase in planned) else contextlib.nullcontext():
        results = []
        for phase in planned:
            if phase.has_machines and options.suite not in ("vm", "upstream"):
                subprocess.run(("vagrant/lab", "build", *journeys.build_options(phase.paths)), check=True)
            with _static_checks() if has_checks and not phase.has_machines else contextlib.nullcontext():
                results.append(_pytest(phase))
        return results


def _install_programs() -> None:
    """Without root or apt, nothing is installed, and the tests that miss a program say so."""
    path = f"{os.environ['PATH']}:/usr/sbin"
    missing = [package for program, package in PACKAGES.items() if not shutil.which(program, path=path)]
    if missing and os.geteuid() == 0 and shutil.which("apt-get"):
        subprocess.run((".ci/install", *missing), check=True)


@contextlib.contextmanager
def _lab(options: Options) -> Iterator[None]:
    """Check the lab's requirements before anything slow. If this starts Docker, stop it afterwards."""
    had_docker = (
        shutil.which("docker") and not subprocess.run(("docker", "version"), capture_output=True).returncode
    )
    provider = "qemu" if options.suite == "vm" else "docker"
    try:
        subprocess.run(("vagrant/lab", "prepare", "--provider", provider), check=True)
        yield
    finally:
        if not had_docker:
            subprocess.run((sys.executable, "-c", _STOP_DOCKER), cwd="vagrant")


@contextlib.contextmanager
def _static_checks() -> Iterator[None]:
    """Run ruff before the block, and the slower checks during it."""
    print("== linters, types, import contracts and dependencies", flush=True)
    subprocess.run(("ruff", "check", "--quiet", "."), check=True)
    subprocess.run(("ruff", "format", "--quiet", "--check", "."), check=True)
    command = "mypy && lint-imports --no-cache && deptry --no-ansi kubeboot"
    with ThreadPoolExecutor() as pool:
        checked = pool.submit(subprocess.getstatusoutput, command)
        try:
            yield
        finally:
            code, output = checked.result()
            if code:
                print(output)
                raise subprocess.CalledProcessError(code, command)


def _pytest(phase: Phase) -> bool:
    """Run a phase, and return whether it had any tests. A failure raises CalledProcessError."""
    print(f"== {phase.title}", flush=True)
    process = subprocess.Popen(phase.command)
    while process.returncode is None:
        with contextlib.suppress(KeyboardInterrupt):  # pytest also gets Ctrl-C, and then removes its lab
            process.wait()
    if process.returncode not in (ExitCode.OK, ExitCode.NO_TESTS_COLLECTED):
        raise subprocess.CalledProcessError(process.returncode, phase.command)
    return process.returncode == ExitCode.OK


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
    except changes.UnknownCommit as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
