"""Without Linux, the workstation's commands work, and a node's commands are refused at once."""

from __future__ import annotations

import contextlib
import resource
import socket
import subprocess
import sys
import threading
from pathlib import Path
from unittest import mock

import click
import pytest

from kubeboot.artifacts import http
from kubeboot.base import system
from kubeboot.cli.node_commands import NODE_COMMANDS
from kubeboot.host.ssh import tunnels
from tests.artifacts.test_commands import Desk
from tests.cli import support
from tests.cli.test_dry_run import UP, find_command, prepared
from tests.fakes import macos, sshd
from tests.fakes.datacentre.centre import PASSPHRASE
from tests.fakes.internet import Internet, a_release
from tests.host.ssh.test_interactive import configure


@pytest.fixture(autouse=True)
def _on_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    macos.imitate(monkeypatch)


def run_process(home: Path, *arguments: str) -> str:
    """Run kubeboot in its own process, which also lacks /proc, /sys and /run."""
    done = subprocess.run(
        (sys.executable, "-m", macos.__name__, *arguments),
        cwd=Path(__file__).parents[2],
        env={"HOME": str(home), "PATH": "/usr/bin:/bin"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("name", sorted(NODE_COMMANDS))
def test_a_node_command_is_refused_but_shows_its_help(name: str) -> None:
    command = find_command(name)
    required = ["x" for each in command.params if isinstance(each, click.Argument) and each.required]
    with mock.patch.object(command, "callback") as callback:
        ran = support.run(*name.split(), *required)
    assert ran.code == 2 and f"`kubeboot {name}` needs Linux, but this machine runs macOS" in ran.err
    assert not callback.called
    assert support.run(*name.split(), "--help").code == 0


def test_a_local_host_is_refused(tmp_path: Path) -> None:
    hosts = "hosts: [{name: cp-1, role: control-plane, ssh: {local: true}}]"
    (tmp_path / "c.yaml").write_text(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{hosts}\n")
    ran = support.run("plan", "--config", str(tmp_path / "c.yaml"))
    assert ran.code == 2 and "cp-1 is a local host, which needs Linux" in ran.err, ran.err


def test_support_needs_a_cluster() -> None:
    ran = prepared(()).run("support")
    assert ran.code == 2 and "--config FILE" in ran.err


@pytest.mark.parametrize("name", ["artifacts list", "artifacts lock", "artifacts pull", "bundle create"])
def test_the_architecture_has_no_default(name: str) -> None:
    ran = support.run(*name.split(), "--dry-run")
    assert ran.code == 2 and "--arch amd64 or --arch arm64" in ran.err


@pytest.mark.slow
def test_a_cluster_is_managed_from_creation_to_removal() -> None:
    centre = prepared(())
    for line in (
        *UP,
        "kubeconfig --merge --config small",
        "status",
        "token create --print-join-command",
        "addon enable headlamp",
        "open headlamp --dry-run",
        "addon disable headlamp",
        "support -o support.tar.gz",
        f"backup create backup --config small {PASSPHRASE}",
        "upgrade apply 1.37 --config small --yes",
    ):
        centre.run(line).require_success()
    assert centre.run("doctor -o json").events[0]["machines"] == ["cp-1", "w-1"]
    centre.run("down --config small --yes").require_success()


@pytest.mark.ssh
@pytest.mark.slow
def test_a_command_runs_over_ssh(tmp_path: Path) -> None:
    with sshd.running(tmp_path) as server:
        assert run_process(tmp_path, "ssh", *configure(server), "cp-1", "--", "echo hello") == "hello\n"


@pytest.mark.slow
def test_downloads_trust_the_system_ca_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    create = ("bundle", "create", "--arch", "amd64", "--to", str(tmp_path / "bundle"))
    with Internet(a_release()).running() as internet:
        desk = Desk(tmp_path, internet)
        desk.configure(caFile=None)
        assert "does not read the keychain" in desk(*create).err
        monkeypatch.setattr(http, "MACOS_CA_FILE", str(tmp_path / "ca.pem"))
        assert desk(*create).code == 0
    assert "valid" in run_process(tmp_path, "bundle", "verify", create[-1])


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_forwarded_channel_is_closed_only_with_its_socket(is_closed: bool) -> None:
    ended, finished, channel = threading.Event(), threading.Event(), mock.Mock()
    channel.gettimeout.return_value = None
    channel.recv.side_effect = lambda _: finished.wait() and b""
    channel.close.side_effect = channel.shutdown_write.side_effect = ended.set
    with tunnels.Tunnels(contextlib.nullcontext, 1.0).open(lambda: channel) as ours:
        if is_closed:
            ours.close()
        else:
            ours.shutdown(socket.SHUT_WR)
        assert ended.wait(60)
        assert (channel.close.called, channel.shutdown_write.called) == (is_closed, not is_closed)
        finished.set()


@pytest.mark.parametrize(
    ("soft", "hard", "raised"), [(256, resource.RLIM_INFINITY, 1024), (256, 512, 512), (4096, 8192, None)]
)
def test_the_open_file_limit_is_raised_but_never_lowered(soft: int, hard: int, raised: int | None) -> None:
    with (
        mock.patch.object(resource, "getrlimit", return_value=(soft, hard)),
        mock.patch.object(resource, "setrlimit") as setrlimit,
    ):
        system.raise_open_file_limit()
    assert setrlimit.mock_calls == ([mock.call(resource.RLIMIT_NOFILE, (raised, hard))] if raised else [])
