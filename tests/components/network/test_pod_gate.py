"""The gate's script in a real shell, with a stand-in for host-local that waits for the same lock."""

from __future__ import annotations

import dataclasses
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot import render
from kubeboot.components.network import cni_config, pod_gate
from kubeboot.engine.step import Ok
from kubeboot.engine.values import Values
from tests.fakes import commands

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and flock")]

PATHS = {"LOCK": "cbr0/lock", "SUBNET_FILE": "link", "CONFIG_FILE": "config", "SAVED_CONFIG": "saved"}


@dataclasses.dataclass(frozen=True)
class Node:
    root: Path
    processes: list[subprocess.Popen[bytes]]

    def start_gate(self, **variables: str) -> subprocess.Popen[bytes]:
        environment = {
            **{name: str(self.root / path) for name, path in PATHS.items()},
            "PATH": f"{self.root}:{os.environ['PATH']}",
            "STATE": str(self.root),
            "FLANNEL": "sh",
            "SUBNET": "early",
            "CONFIG": "{}",
            "TABLES": "kube-proxy kube-network-policies",
            "PATIENCE": "60",
            "TABLE_PATIENCE": "60",
            **variables,
        }
        self.processes.append(subprocess.Popen(("sh", "-c", render.read(pod_gate.SCRIPT)), env=environment))
        return self.processes[-1]

    def start_pod(self) -> subprocess.Popen[bytes]:
        while not (self.root / "config").exists():
            assert self.processes[0].poll() is None
            time.sleep(0.01)
        self.processes.append(subprocess.Popen((self.root / "host-local", self.root / "cbr0/lock", "true")))
        return self.processes[-1]

    def replace(self, name: str, text: str) -> None:
        (self.root / "new").write_text(text)
        (self.root / "new").replace(self.root / name)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    (tmp_path / "host-local").symlink_to(shutil.which("flock") or "")
    (tmp_path / "nft").write_text('#!/bin/sh\ncat "$STATE/tables"\n')
    (tmp_path / "nft").chmod(0o755)
    (tmp_path / "tables").write_text("table ip kube-proxy\n")
    node = Node(tmp_path, [])
    yield node
    for process in node.processes:
        process.kill()
        process.wait()


@pytest.mark.parametrize("order", [1, -1])
def test_a_pod_waits_for_both_the_tunnel_and_the_packet_rules(node: Node, order: int) -> None:
    gate, pod = node.start_gate(), node.start_pod()
    assert (node.root / "link").read_text() == "early"
    events = (("link", "flannel's"), ("tables", "table ip kube-proxy\ntable inet kube-network-policies\n"))
    for event in events[::order]:
        with pytest.raises(subprocess.TimeoutExpired):
            pod.wait(0.3)
        node.replace(*event)
    assert (pod.wait(30), gate.wait(30)) == (0, 0)
    assert (node.root / "config").read_text() == "{}"


def test_a_missing_table_only_delays_a_pod(node: Node) -> None:
    node.start_gate(TABLE_PATIENCE="0")
    pod = node.start_pod()
    node.replace("link", "flannel's")
    assert pod.wait(30) == 0


@pytest.mark.parametrize("is_stopped", [True, False])
def test_without_a_tunnel_the_pod_fails_and_the_files_are_withdrawn(node: Node, is_stopped: bool) -> None:
    gate, pod = node.start_gate(PATIENCE="60" if is_stopped else "2"), node.start_pod()
    if is_stopped:
        gate.terminate()
    assert pod.wait(30) == -signal.SIGKILL
    assert [(node.root / name).exists() for name in ("config", "link", "saved")] == [False, False, True]


def test_the_file_of_a_faster_flannel_stays(node: Node) -> None:
    node.replace("link", "flannel's")
    assert node.start_gate().wait(30) == 0
    assert (node.root / "link").read_text() == "flannel's"


def test_nothing_is_written_unless_flannel_starts(node: Node) -> None:
    assert node.start_gate(FLANNEL="never-started", PATIENCE="0").wait(30) == 0
    assert not (node.root / "config").exists() and not (node.root / "link").is_symlink()


def test_no_run_takes_the_link_for_a_working_flannel() -> None:
    world = commands.after(commands.JOIN)()
    view, steps = world.target("worker-1").view, {step.id: step for step in commands.JOIN.steps.steps}
    assert steps["node/ready"].check(view, Values()) == Ok()
    del world.host.files[cni_config.SUBNET_FILE], world.host.files[cni_config.PATH]
    world.host.symlinks[cni_config.SUBNET_FILE] = "/run/kubeboot-pod-gate/subnet.env"
    assert steps["node/ready"].check(view, Values()) != Ok()
    assert steps["node/cni-config"].check(view, Values()) == Ok()
