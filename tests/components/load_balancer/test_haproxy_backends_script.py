"""The script that updates haproxy's server list, run by a real sh with a fake kubectl."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from kubeboot.base import templating

pytestmark = [pytest.mark.sim, pytest.mark.needs("linux")]

BASE = "backend apiservers\n    option httpchk\n"
ONLY = "    default-server fall 10 inter 5s\n"
"""The line that precedes a server when there is only one."""
A, B, C = "10.0.0.11:6443", "10.0.0.12:6443", "10.0.0.13:6443"


class Machine:
    """A haproxy directory, a /proc with haproxy's master and worker, and a fake kubectl response."""

    def __init__(self, place: Path, role: str = "backup") -> None:
        self.place, self.role, self.now = place, role, 1000
        self.settings: dict[str, str] = {}
        self.script = templating.read("haproxy/backends.sh")
        for name in ("haproxy", "state", "bin"):
            (place / name).mkdir()
        (place / "haproxy/haproxy.base.cfg").write_text(BASE)
        self.process(1, 0, "systemd")
        self.process(70, 60, f"haproxy -W -db -f {place}/haproxy/haproxy.cfg")
        self.process(71, 70, f"haproxy -sf 7 -x sockpair@3 -W -db -f {place}/haproxy/haproxy.cfg")
        self.process(90, 1, "haproxy -f /etc/haproxy/haproxy.cfg")
        (place / "bin/kill").write_text(f'#!/bin/sh\necho "$@" >>{place}/killed\n')
        (place / "bin/kill").chmod(0o755)
        self.answer("")

    def process(self, pid: int, parent: int, words: str) -> None:
        at = self.place / "proc" / str(pid)
        at.mkdir(parents=True)
        (at / "cmdline").write_bytes(words.replace(" ", "\0").encode() + b"\0")
        (at / "status").write_text(f"Name:\tx\nPPid:\t{parent}\n")

    def answer(self, text: str, code: int = 0) -> None:
        (self.place / "bin/kubectl").write_text(f"#!/bin/sh\nprintf '%s' '{text}'\nexit {code}\n")
        (self.place / "bin/kubectl").chmod(0o755)

    def servers(self, *lines: str) -> None:
        only = ONLY if len(lines) == 1 else ""
        self.config.write_text(BASE + only + "".join(f"    server {line}\n" for line in lines))

    @property
    def config(self) -> Path:
        return self.place / "haproxy/haproxy.cfg"

    @property
    def signals(self) -> list[str]:
        said = self.place / "killed"
        return said.read_text().splitlines() if said.exists() else []

    def execute(self, after: int = 0) -> None:
        self.now += after
        settings = {
            "PATH": "/usr/bin:/bin",
            "KUBEBOOT_BACKENDS_DIR": f"{self.place}/haproxy",
            "KUBEBOOT_BACKENDS_STATE": f"{self.place}/state",
            "KUBEBOOT_BACKENDS_PROC": f"{self.place}/proc",
            "KUBEBOOT_BACKENDS_KUBECTL": f"{self.place}/bin/kubectl",
            "KUBEBOOT_BACKENDS_KILL": f"{self.place}/bin/kill",
            "KUBEBOOT_BACKENDS_IDENTITY": f"{self.place}/identity",
            "KUBEBOOT_BACKENDS_OTHERS": self.role,
            "KUBEBOOT_BACKENDS_NOW": str(self.now),
            **self.settings,
        }
        done = subprocess.run(
            ["/bin/sh", "-c", self.script],
            env=settings,
            capture_output=True,
            text=True,
            check=True,
        )
        assert "rror" not in done.stderr, done.stderr

    def run(self, after: int = 0) -> list[str]:
        self.execute(after)
        text = self.config.read_text()
        assert text.startswith(BASE)
        servers = text[len(BASE) :].removeprefix(ONLY)
        assert (servers != text[len(BASE) :]) == (servers.count("\n") == 1)
        return [line.strip().removeprefix("server ") for line in servers.splitlines()]


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    made = Machine(tmp_path)
    made.servers(f"{A} {A}", f"{B} {B} backup")
    return made


def test_a_new_api_server_is_added_immediately_as_a_backup_to_the_local_one(machine: Machine) -> None:
    machine.answer("10.0.0.11 10.0.0.12 10.0.0.13 :6443")
    assert machine.run() == [f"{A} {A}", f"{B} {B} backup", f"{C} {C} backup"]
    assert machine.signals == ["-USR2 70"] * 2, "what is there is read first, whoever wrote it"


@pytest.mark.parametrize(
    ("check", "interval"), [("1s", " inter 5s"), ("2500ms", " inter 5s"), ("5500ms", ""), ("30s", "")]
)
def test_the_only_server_keeps_a_longer_scaled_interval(machine: Machine, check: str, interval: str) -> None:
    (machine.place / "haproxy/haproxy.base.cfg").write_text(f"defaults\n    timeout check {check}\n{BASE}")
    machine.answer("10.0.0.11 :6443")
    machine.execute()
    machine.execute(after=3600)
    assert f"    default-server fall 10{interval}\n    server {A} {A}\n" in machine.config.read_text()


def test_on_a_worker_no_server_is_a_backup(tmp_path: Path) -> None:
    machine = Machine(tmp_path, role="")
    machine.servers(f"{A} {A}")
    machine.answer("10.0.0.11 10.0.0.12 :6443")
    assert machine.run() == [f"{A} {A}", f"{B} {B}"]


def test_an_unchanged_config_is_not_written_or_reloaded_again(machine: Machine) -> None:
    machine.answer("10.0.0.11 10.0.0.12 :6443")
    machine.run()
    before = machine.config.stat().st_mtime_ns
    machine.run(after=30)
    assert machine.config.stat().st_mtime_ns == before
    assert machine.signals == ["-USR2 70"]


def test_a_repaired_config_is_reloaded_even_while_the_cluster_is_unreachable(machine: Machine) -> None:
    machine.answer("", code=1)
    machine.run()
    assert machine.signals == ["-USR2 70"], "nobody knows what haproxy has read"
    machine.servers(f"{A} {A}")
    machine.run(after=30)
    machine.run(after=30)
    assert machine.signals == ["-USR2 70"] * 2


def test_a_server_is_removed_only_after_it_has_been_missing_for_an_hour(machine: Machine) -> None:
    machine.answer("10.0.0.11 :6443")
    assert len(machine.run()) == 2
    assert len(machine.run(after=3590)) == 2
    assert machine.run(after=20) == [f"{A} {A}"]


def test_a_server_that_returns_resets_its_one_hour_timer(machine: Machine) -> None:
    machine.answer("10.0.0.11 :6443")
    machine.run()
    machine.answer("10.0.0.11 10.0.0.12 :6443")
    machine.run(after=3000)
    machine.answer("10.0.0.11 :6443")
    assert len(machine.run(after=3000)) == 2


@pytest.mark.parametrize(("text", "code"), [("", 0), ("", 1), (" :", 0), ("nonsense; rm -rf / :6443", 0)])
def test_a_cluster_that_does_not_respond_changes_nothing(machine: Machine, text: str, code: int) -> None:
    machine.answer(text, code)
    machine.run()
    assert len(machine.run(after=10_000)) == 2
    assert machine.signals == ["-USR2 70"], "what is there is read, once"


def test_every_control_plane_may_be_replaced(machine: Machine) -> None:
    machine.answer("10.0.0.13 :6443")
    assert len(machine.run()) == 3
    assert machine.run(after=3601) == [f"{C} {C} backup"]


def test_an_ipv6_server_address_is_bracketed(machine: Machine) -> None:
    machine.answer("fd00::11 :6443")
    assert "fd00::11:6443 [fd00::11]:6443 backup" in machine.run()


def test_the_reload_is_deferred_until_haproxy_runs(machine: Machine) -> None:
    shutil.rmtree(machine.place / "proc/70")
    shutil.rmtree(machine.place / "proc/71")
    machine.answer("10.0.0.11 10.0.0.12 :6443")
    machine.run()
    assert machine.signals == []
    machine.process(80, 60, f"haproxy -W -db -f {machine.place}/haproxy/haproxy.cfg")
    machine.run()
    assert machine.signals == ["-USR2 80"]


def test_a_machine_without_the_haproxy_base_config_is_left_alone(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    machine.servers(f"{A} {A}")
    (tmp_path / "haproxy/haproxy.base.cfg").unlink()
    machine.answer("10.0.0.12 :6443")
    assert machine.run() == [f"{A} {A}"]


@pytest.mark.parametrize(("minutes", "code", "renewed"), [(61, 0, True), (59, 0, False), (61, 1, False)])
def test_a_load_balancer_renews_its_token_every_hour(
    tmp_path: Path, minutes: int, code: int, renewed: bool
) -> None:
    machine = Machine(tmp_path, role="")
    machine.servers(f"{A} {A}")
    machine.answer("10.0.0.11 :6443", code)
    token = tmp_path / "token"
    token.write_text("old")
    at = time.time() - minutes * 60
    os.utime(token, (at, at))
    settings = {"TOKEN": str(token), "TOKEN_HOURS": "24", "KUBECONFIG": "load-balancer.conf"}
    machine.settings = {f"KUBEBOOT_BACKENDS_{name}": value for name, value in settings.items()}
    machine.script = templating.read("haproxy/renew-token.sh")
    machine.run()
    assert (token.read_text() != "old") is renewed
    assert not list(tmp_path.glob("token.*"))
    assert (token.stat().st_mode & 0o777 == 0o600) or not renewed


@pytest.mark.slow
def test_kubectl_runs_only_if_the_servers_may_have_to_change(tmp_path: Path) -> None:
    machine, response = Machine(tmp_path, role=""), tmp_path / "response"
    machine.script = f"timeout() {{ cat {response}; }}\n{machine.script}"
    machine.settings["KUBEBOOT_BACKENDS_KUBECONFIG"] = f"{tmp_path}/kubeconfig"
    (tmp_path / "kubeconfig").write_text("    server: https://127.0.0.1:8443\n")
    (tmp_path / "identity").touch()
    machine.servers(f"{A} {A}")

    def count(listed: int, version: int, *, code: int = 0, after: int = 60) -> int:
        """Return the number of haproxy's servers. With version 0, the preview is refused."""
        kind = "EndpointSlice" if version else "Status"
        response.write_text(f'{{"kind":"{kind}","metadata":{{"resourceVersion":"{version}"}}}}\n')
        machine.answer("".join(f"10.0.0.{11 + n} " for n in range(listed)) + ":6443" * (not code), code)
        return len(machine.run(after))

    assert (count(1, 1), count(2, 1)) == (1, 1), "kubectl is not asked about the same version"
    assert (count(0, 2, code=1), count(2, 2)) == (1, 2), "a failed request is repeated"
    machine.servers(f"{A} {A}")
    assert count(2, 2) == 2, "an edited list is repaired"
    assert (count(1, 3), count(1, 3, after=3600)) == (2, 1), "a missing server expires"
    assert (count(2, 0), count(3, 0)) == (2, 3)


@pytest.mark.slow
@pytest.mark.parametrize("is_newer", [False, True])
def test_a_haproxy_that_started_with_this_config_is_not_reloaded(machine: Machine, is_newer: bool) -> None:
    time.sleep(1)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        (machine.place / "proc/70/stat").symlink_to(f"/proc/{process.pid}/stat")
        (machine.place / "proc/self").symlink_to("/proc/self")
        if not is_newer:
            machine.config.touch()
        machine.run()
    assert machine.signals == ([] if is_newer else ["-USR2 70"])
