"""An adopted machine: its retained kubelet settings, and the guard script that wraps kubeadm."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import clocks, templating, yaml_text
from kubeboot.components.kubelet.certificate import SERVER_LINK
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Ok, Target
from kubeboot.engine.values import Values
from kubeboot.operations.adopt.steps import adopted_machine
from kubeboot.pki import inspect
from kubeboot.pki.profiles import SERVER, Profile
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost


def test_only_the_files_that_a_machine_needs_are_written() -> None:
    assert adopted_machine.file_steps("w-1", adopted_machine.KeptKubelet(), has_kubeadm=False) == ()
    settings: Any = adopted_machine.file_steps(
        "w-1", adopted_machine.KeptKubelet({"maxPods": None}), has_kubeadm=False
    )
    assert [yaml_text.load(step.data)["maxPods"] for step in settings] == [None]


def kubeadm(directory: Path, line: str) -> subprocess.CompletedProcess[str]:
    """Run the guard script in front of a fake kubeadm that prints its arguments."""
    (directory / "kubeadm").write_text('#!/bin/sh\necho "kubeadm $*"\n')
    (directory / "kubeadm").chmod(0o755)
    script = templating.template("adoption/kubeadm.sh").replace("/usr/local/bin", str(directory))
    return subprocess.run(("sh", "-c", script, "sh", *line.split()), capture_output=True, text=True)


@pytest.mark.needs("linux")
@pytest.mark.parametrize(
    "line", ["token create --print-join-command", "certs check-expiration", "version", ""]
)
def test_harmless_commands_reach_kubeadm(tmp_path: Path, line: str) -> None:
    done = kubeadm(tmp_path, line)
    assert (done.returncode, done.stdout) == (0, f"kubeadm {line}\n")


@pytest.mark.needs("linux")
@pytest.mark.parametrize(
    ("line", "instead"),
    [
        ("upgrade apply v1.37.3 -y", "upgrade apply"),
        ("-v 5 upgrade plan", "upgrade plan"),
        ("upgrade node", "upgrade node"),
        ("--v=2 certs renew all", "certs renew"),
        ("reset -f", "reset"),
        ("init phase control-plane all --config a.yaml", "up"),
    ],
)
def test_other_commands_are_refused_and_name_the_kubeboot_replacement(
    tmp_path: Path, line: str, instead: str
) -> None:
    done = kubeadm(tmp_path, line)
    assert (done.returncode, done.stdout) == (1, "") and f"use `kubeboot {instead}`" in done.stderr


def test_a_workers_kubelet_has_a_serving_certificate_before_it_starts() -> None:
    host, node = FakeHost(), NodeSettings("w-1", "192.0.2.21", "worker", runs_haproxy=False)
    (step,) = adopted_machine.worker_steps(ClusterSpec(), node, tls.authority())
    step.apply(Target(host, FakeApi()), Values())
    data = host.read(SERVER_LINK) or b""
    wanted = Profile("system:node:w-1", ("system:nodes",), SERVER, ("w-1", "192.0.2.21"))
    assert inspect.problems(data, data, wanted, tls.authority().certificate, at=clocks.utc_now()) == ()
    assert step.check(Target(host, FakeApi()).view, Values()) == Ok()
