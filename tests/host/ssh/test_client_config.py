"""kubeboot's logins interpret the user's ssh_config in the same way as `ssh`."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.fleet.access import login
from kubeboot.host.ssh import client_config
from kubeboot.host.ssh.client_config import Settings, Source, resolve
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.hop import hops
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from kubeboot.inventory.model import Access, Machine
from tests.fakes.ssh_machine import PATIENT, failing
from tests.fakes.sshd import Sshd

pytestmark = [pytest.mark.ssh, pytest.mark.needs("ssh")]


@pytest.fixture(params=["ssh", "paramiko"])
def parser(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Run the test with the ssh client, and again as on a machine that has no ssh client."""
    monkeypatch.setattr(client_config, "_has_ssh", lambda: request.param == "ssh")
    client_config._lookup.cache_clear()
    yield request.param
    client_config._lookup.cache_clear()


def settings(text: str, name: str = "n1", address: str | None = "10.0.0.11") -> Settings:
    return resolve(Source(text=text), name, address)


def test_host_blocks_for_the_address_take_precedence_over_those_for_the_name(parser: str) -> None:
    found = settings(
        "Host 10.0.0.*\n User ops\n Port 2222\nHost n1\n User other\n IdentityFile /k\nHost *\n Port 1\n"
    )
    assert (found.host, found.user, found.port) == ("10.0.0.11", "ops", 2222)
    assert found.get_all("identityfile") == ("/k",)
    assert settings("Host 10.0.0.*\n User ops\nUser me\n", "n2", "10.1.0.1").host == "10.1.0.1"


@pytest.mark.parametrize(
    "line",
    [
        "ForwardAgent ~/.ssh/agent.sock",
        "ForwardAgent Yes",
        "ConnectTimeout none",
        "ControlMaster auto",
        "ControlPath ~/.ssh/%C",
        "LogLevel DEBUG3",
        "# Kommentar für alle".encode("latin-1").decode("utf-8", "surrogateescape"),
    ],
)
def test_irrelevant_settings_are_ignored(parser: str, line: str) -> None:
    assert settings(f"{line}\nUser ops\n").user == "ops"


def test_an_invalid_ssh_config_is_reported(parser: str) -> None:
    with pytest.raises(errors.ConfigInvalid) as raised:
        settings("Match nonsense\n  User ops\n" if parser == "ssh" else "Match\n")
    assert raised.value.reason == "KB_SSH_CONFIG" and "ssh -G" in str(raised.value.hint)


def test_include_directives_are_expanded_in_place(tmp_path: Path) -> None:
    (tmp_path / "more").write_text("Host 10.0.0.11\n  User ops\n")
    (tmp_path / "config").write_text(f"Include {tmp_path}/mo*\nHost 10.*\n  Include {tmp_path}/port\n")
    (tmp_path / "port").write_text("Port 2222\n")
    found = resolve(Source(file=str(tmp_path / "config")), "n1", "10.0.0.11")
    assert (found.user, found.port) == ("ops", 2222)


def test_match_blocks_are_evaluated_for_each_machine() -> None:
    text = 'Match host 10.0.0.11 exec "test %h = 10.0.0.11"\n  User ops\nMatch user admin\n  Port 2222\n'
    assert settings(text).user == "ops"
    assert settings(text, "n2", "10.0.0.12").user != "ops"
    assert resolve(Source((("User", "admin"),), text=text), "n2", "10.0.0.12").port == 2222


def test_ssh_runs_once_for_all_machines_without_host_specific_settings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked, run = list[str](), subprocess.run

    def counting(argv: tuple[str, ...], **more: object) -> object:
        asked.append(argv[-1])
        return run(argv, **more)  # type: ignore[call-overload]

    monkeypatch.setattr(subprocess, "run", counting)
    text = "Host web-*\n  User web\nHost *\n  User ops\n  HostName %h.example.org\n"
    for n in range(100):
        found = resolve(Source((("Port", str(1000 + n)),), text=text), f"n{n}")
        assert (found.host, found.port, found.user) == (f"n{n}.example.org", 1000 + n, "ops")
    assert resolve(Source(text=text), "web-1").user == "web"
    assert len(asked) == 2


def test_variables_tokens_and_quotes_in_file_names_are_expanded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KEYS", "/my keys")
    found = settings(
        'HostName 10.0.0.1 # first\nIdentityFile ${KEYS}/k-%r\nUser ops\nUserKnownHostsFile "/a b/kh" /c/%k\n'
    )
    assert found.host == "10.0.0.1"
    assert found.get_all("identityfile") == ("/my keys/k-ops",)
    assert found.get_files("userknownhostsfile") == (Path("/a b/kh"), Path("/c/10.0.0.11"))


def test_a_jump_host_can_be_an_ipv6_address() -> None:
    way = Login("n1", "Host n1\n  ProxyJump root@[::1]:2222,ops@gate,[fe80::1]\n").connection()
    assert [(hop.user, hop.host, hop.port) for hop in hops(way)][:0:-1] == [
        ("root", "::1", 2222),
        ("ops", "gate", 22),
        (way.user, "fe80::1", 22),
    ]


def test_a_wildcard_proxyjump_does_not_apply_to_the_jump_host_itself() -> None:
    text = "Host *\n  ProxyJump gw\nHost gw\n  HostName 192.0.2.1\n"
    assert [hop.host for hop in hops(Login("n1", text).connection())] == ["n1", "192.0.2.1"]
    assert [hop.host for hop in hops(Login("gw", text).connection())] == ["192.0.2.1"]


def test_a_proxyjump_loop_is_rejected() -> None:
    with pytest.raises(errors.ConfigInvalid, match="has a loop") as raised:
        Login("n1", "Host n1 b\n  ProxyJump a\nHost a\n  ProxyJump b\n").connection()
    assert raised.value.reason == "KB_SSH_CONFIG"


def test_a_proxy_command_is_run_by_the_users_shell(sshd: Sshd, tmp_path: Path) -> None:
    script = tmp_path / "relay"
    script.write_text(
        "#!/bin/bash\n"
        f'echo "$*" >{tmp_path}/words; echo hello >&2\nexec 3<>"/dev/tcp/$1/$2"\ncat <&3 & exec cat >&3\n'
    )
    script.chmod(0o755)
    config = f"{sshd.ssh_config}  ProxyCommand $FOLDER/relay %h %p %n %r%% 2>/dev/null\n"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FOLDER", str(tmp_path))
        host = SshHost(Connection(Login(sshd.name, config, deadlines=PATIENT)))
        assert host.read("/etc/hostname")
        host.close()
    words = (tmp_path / "words").read_text().split()
    assert words[:3] == ["127.0.0.1", str(sshd.port), "machine"] and words[3].endswith("%")


@pytest.mark.parametrize(
    "command",
    ["echo no such gateway >&2; false", "sh -c 'mkdir {}/ran 2>/dev/null && echo no such gateway >&2'"],
    ids=["at every attempt", "only at the first attempt"],
)
def test_the_stderr_of_a_failed_proxy_command_is_reported(sshd: Sshd, tmp_path: Path, command: str) -> None:
    config = f"{sshd.ssh_config}  ProxyCommand {command.format(tmp_path)}\n"
    quick = Login(sshd.name, config, deadlines=PATIENT.scaled(0.1))
    host = SshHost(Connection(quick))
    assert "ProxyCommand, which printed: no such gateway" in str(failing(host))
    host.close()


def test_the_ssh_config_generated_for_ansible_has_the_same_user_and_jump_host(tmp_path: Path) -> None:
    (tmp_path / "config").write_text("Host 10.0.0.*\n  User ops\n  ProxyJump gw\nHost gw\n  Port 2222\n")
    access = Access(host="10.0.0.11", key_file=None, config=str(tmp_path / "config"))
    text = login.ssh_config(Machine("n1", frozenset({"worker"}), access))
    found = Login("n1", text).connection()
    assert [(hop.host, hop.port) for hop in hops(found)] == [("10.0.0.11", 22), ("gw", 2222)]
    assert found.user == "ops"
