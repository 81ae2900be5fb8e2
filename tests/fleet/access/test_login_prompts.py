"""Login prompts: the user is asked each question once, and a prompt never replaces a check."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import timeouts
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.access.connect import ConnectResult
from kubeboot.fleet.access.login import LoginPrompter
from kubeboot.host.ssh import host_keys
from kubeboot.host.ssh.errors import UnknownHostKey
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Deadlines
from kubeboot.inventory import host_keys as inventory_host_keys
from kubeboot.inventory.model import Access, Machine
from tests.cli.support import Ran, run
from tests.fakes import sshd as servers
from tests.fakes import swarm
from tests.fakes.ssh_trouble import SUDO
from tests.fakes.sshd import Sshd

pytestmark = [pytest.mark.ssh, pytest.mark.slow]


class Person:
    """A fake user who answers prompts and records them."""

    def __init__(self, *, believes: bool = True, secret: str | None = None) -> None:
        self.believes, self.word = believes, secret
        self.shown: list[UnknownHostKey] = []
        self.asked: list[str] = []

    def believe(self, key: UnknownHostKey, file: Path) -> bool:
        self.shown.append(key)
        return self.believes

    def secret(self, what: str) -> str | None:
        self.asked.append(what)
        return self.word


def machine(sshd: Sshd, name: str = "machine", **more: object) -> Machine:
    config = sshd.folder / "config"
    config.write_text(sshd.ssh_config.replace("Host machine", "Host *"))
    return Machine(name, frozenset({"worker"}), Access(config=str(config), **more))  # type: ignore[arg-type]


def reached(machines: list[Machine], person: Person, file: Path, **more: str) -> ConnectResult:
    door = LoginPrompter(file, person.believe, person.secret, **more)
    with connect.connect_all(machines, lambda event: None, door) as crew:
        return crew


def test_an_unknown_host_key_is_asked_about_once_and_remembered(sshd: Sshd, tmp_path: Path) -> None:
    (sshd.folder / "known_hosts").write_text("")
    file, person = tmp_path / "state" / "known_hosts", Person()
    machines = [machine(sshd, name) for name in ("one", "two", "three")]
    assert len(reached(machines, person, file).machines) == 3
    assert [key.fingerprint[:19] for key in person.shown] == ["ssh-ed25519 SHA256:"]
    nobody = Person(believes=False)
    assert len(reached(machines, nobody, file).machines) == 3
    assert nobody.shown == []


def test_a_rejected_host_key_fails_every_machine_and_is_not_stored(sshd: Sshd, tmp_path: Path) -> None:
    (sshd.folder / "known_hosts").write_text("")
    person = Person(believes=False)
    crew = reached([machine(sshd, name) for name in ("one", "two")], person, tmp_path / "known")
    assert {error.reason for error in crew.failures.values()} == {"KB_HOST_KEY"}
    assert len(person.shown) == 1
    assert not (tmp_path / "known").exists()
    assert "Accepted" not in (sshd.folder / "log").read_text()


def test_a_changed_host_key_fails_without_a_prompt(sshd: Sshd, tmp_path: Path) -> None:
    sshd.make_key("other_key")
    key = " ".join((sshd.folder / "other_key.pub").read_text().split()[:2])
    file, person = tmp_path / "known", Person()
    file.write_text(f"[127.0.0.1]:{sshd.port} {key}\n")
    crew = reached([machine(sshd)], person, file)
    assert crew.failures["machine"].reason == "KB_HOST_KEY"
    assert person.shown == []


def test_a_key_passphrase_is_requested_once_for_all_machines(sshd: Sshd, tmp_path: Path) -> None:
    sshd.make_key("client_key", "geheim")
    (sshd.folder / "authorized_keys").write_text((sshd.folder / "client_key.pub").read_text())
    machines = [machine(sshd, name) for name in ("one", "two", "three")]
    person = Person(secret="geheim")
    assert len(reached(machines, person, tmp_path / "known").machines) == 3
    assert person.asked == [f"the passphrase of {sshd.folder}/client_key"]
    wrong = Person(secret="gemein")
    lost = reached(machines, wrong, tmp_path / "known").failures
    assert len(wrong.asked) == 1
    assert all("cannot be decrypted with the given passphrase" in str(error) for error in lost.values())


@pytest.fixture
def with_sudo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sshd]:
    """Start an sshd with a non-root user and a sudo that requires a password."""
    (tmp_path / "sudo").write_text(f'#!/bin/sh\n[ "$1" != -n ] || shift 2\n{SUDO}')
    (tmp_path / "sudo").chmod(0o755)
    monkeypatch.setattr("kubeboot.host.ssh.exec.ROOT", "nobody-at-all")
    with servers.running(tmp_path / "sshd", environment=f"PATH={tmp_path}:/usr/bin:/bin") as server:
        yield server


def test_workers_share_a_sudo_password_and_none_gets_a_refused_one_twice(
    with_sudo: Sshd, tmp_path: Path
) -> None:
    machines = [machine(with_sudo, name) for name in ("one", "two", "three")]
    person = Person(secret="geheim es")
    assert len(reached(machines, person, tmp_path / "known").machines) == 3
    assert len(person.asked) == 1
    assert "for sudo" in person.asked[0]
    (with_sudo.folder / "words").unlink()
    wrong = Person(secret="falsch")
    lost = reached(machines, wrong, tmp_path / "known").failures
    assert {error.reason for error in lost.values()} == {"KB_SUDO"}
    assert (with_sudo.folder / "words").read_text() == "falsch\n" * 3
    assert "falsch" not in " ".join(map(str, lost.values()))


def test_a_machines_own_password_overrides_the_prompted_one(with_sudo: Sshd, tmp_path: Path) -> None:
    own = machine(with_sudo, sudo_password="geheim es")
    crew = reached([own], Person(), tmp_path / "known", sudo_password="another")
    assert (with_sudo.folder / "words").read_text() == "geheim es\n"
    assert [one.name for one in crew.machines] == ["machine"]


def described(sshd: Sshd, folder: Path, **ssh: str) -> str:
    """Write a Cluster file that contains this machine, and return its path."""
    options = {"UserKnownHostsFile": f"{sshd.folder}/known_hosts", "IdentitiesOnly": "yes"}
    access = {"host": "127.0.0.1", "port": sshd.port, "keyFile": f"{sshd.folder}/client_key", **ssh}
    host = {"name": "cp-1", "role": "control-plane", "ssh": {**access, "options": options}}
    document = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "hosts": [host]}
    (folder / "cluster.yaml").write_text(json.dumps(document))
    return str(folder / "cluster.yaml")


def execute(sshd: Sshd, folder: Path, *flags: str, stdin: str = "", tty: bool = False, **ssh: str) -> Ran:
    """Run `kubeboot exec` with a command that is available on every machine."""
    words = ("exec", "--config", described(sshd, folder, **ssh), *flags, "--", "echo", "done")
    return run(*words, stdin=stdin, tty=tty, env={"XDG_STATE_HOME": str(folder / "state")})


def test_a_host_key_is_trusted_when_the_user_confirms_on_a_terminal(sshd: Sshd, tmp_path: Path) -> None:
    (sshd.folder / "known_hosts").write_text("")
    for stdin, tty in (("yes\n", False), ("no\n", True), ("\n", True)):
        ran = execute(sshd, tmp_path, stdin=stdin, tty=tty)
        assert (ran.code, "done" in ran.out) == (1, False)
        assert "SHA256:" in ran.err
    ran = execute(sshd, tmp_path, stdin="yes\n", tty=True)
    assert (ran.code, ran.out) == (0, "cp-1  done\n")
    assert f"127.0.0.1]:{sshd.port}" in (tmp_path / "state/kubeboot/kubernetes/known_hosts").read_text()
    again = execute(sshd, tmp_path)
    assert (again.code, again.err) == (0, "")


def test_from_refuses_a_key_that_differs_from_one_in_a_clusters_file(sshd: Sshd, tmp_path: Path) -> None:
    own, other = (sshd.folder / "known_hosts").read_text(), (sshd.folder / "client_key.pub").read_text()
    (sshd.folder / "known_hosts").write_text("")
    stale, person = tmp_path / "shop/known_hosts", Person()
    host_keys.remember_host_key(stale, f"[127.0.0.1]:{sshd.port} {other}")
    prompter = LoginPrompter(tmp_path / "known_hosts", person.believe, person.secret)

    def log_in() -> ConnectResult:
        with connect.connect_all([machine(sshd)], lambda event: None, prompter) as result:
            return result

    with prompter.finding_cluster():
        assert not log_in().machines and not person.shown
    prompter.save_host_keys_in(stale)
    assert str(log_in().failures["machine"].hint).count("ssh-keygen -R") == 1
    host_keys.remember_host_key(tmp_path / "blog/known_hosts", own)
    with prompter.finding_cluster():
        assert log_in().machines
    assert log_in().machines and not person.shown


def test_accept_new_host_keys_trusts_the_key_and_prints_it(sshd: Sshd, tmp_path: Path) -> None:
    (sshd.folder / "known_hosts").write_text("")
    ran = execute(sshd, tmp_path, "--accept-new-host-keys")
    shown = host_keys.fingerprint(host_keys.public_key((sshd.folder / "host_key.pub").read_text()))
    assert (ran.code, ran.out) == (0, "cp-1  done\n")
    assert shown in ran.err


def test_a_wrong_or_malformed_host_key_pin_fails_without_a_prompt(sshd: Sshd, tmp_path: Path) -> None:
    ran = execute(sshd, tmp_path, "--accept-new-host-keys", hostKey=f"SHA256:{'x' * 43}")
    assert ran.code == 1
    assert "its known host key is SHA256:xxx" in ran.err
    odd = execute(sshd, tmp_path, hostKey="whatever")
    assert (odd.code, "neither a public key nor a fingerprint" in odd.err) == (4, True)


@pytest.mark.parametrize("where", ["stdin", "terminal"])
def test_sudos_password_is_in_no_log_and_no_argv(
    with_sudo: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    monkeypatch.setattr("getpass.getpass", lambda prompt: "geheim es")
    if where == "stdin":
        ran = execute(with_sudo, tmp_path, "--sudo", "-K", stdin="geheim es\nmore\n")
    else:
        ran = execute(with_sudo, tmp_path, "--sudo", tty=True)
    assert (ran.code, ran.out) == (0, "cp-1  done\n")
    assert "geheim" not in f"{ran.err}{ran.log}{(with_sudo.folder / 'log').read_text()}"


def test_without_a_terminal_the_error_suggests_ask_sudo_password(with_sudo: Sshd, tmp_path: Path) -> None:
    ran = execute(with_sudo, tmp_path, "--sudo")
    assert ran.code == 1
    assert "needs the password" in ran.err
    assert "hint: run the same command with --ask-sudo-password" in ran.err
    nothing = execute(with_sudo, tmp_path, "--sudo", "-K")
    assert (nothing.code, "no line left" in nothing.err) == (2, True)


def test_the_timeout_scale_multiplies_the_ssh_deadlines(tmp_path: Path) -> None:
    door = LoginPrompter(tmp_path / "known_hosts", Person().believe, Person().secret)
    with timeouts.scaled_by(3):
        host = door(Machine("w-1", frozenset({"worker"}), Access(host="192.0.2.1")))
    assert isinstance(host, SshHost)
    found, usual = host.connection.login.deadlines, Deadlines()
    assert (found.absence, found.login, found.scale) == (3 * usual.absence, 3 * usual.login, 3.0)
    assert found.keepalive == usual.keepalive


def test_another_workstation_knows_the_host_keys_that_the_first_one_trusted(
    sshd: Sshd, tmp_path: Path
) -> None:
    """The second workstation prompts for none of the keys, and rejects a machine with a different key."""
    one, first, person = machine(sshd), Person(), Person()
    with connect.Connector(
        lambda event: None, LoginPrompter(tmp_path / "a", first.believe, first.secret)
    ) as way:
        way.connect_all([one])
        told = inventory_host_keys.keys_by_host(way.verified_keys())
    (sshd.folder / "known_hosts").write_text("")
    door = LoginPrompter(tmp_path / "b", person.believe, person.secret)
    door.trust_host_keys(told)
    with connect.connect_all([one], lambda event: None, door) as crew:
        assert crew.failures == {}
    sshd.stop()
    sshd.make_key("host_key")
    sshd.start()
    with connect.connect_all([one], lambda event: None, door) as crew:
        assert crew.failures["machine"].reason == "KB_HOST_KEY"
    assert person.shown == [] and not (tmp_path / "b").exists()


def test_dead_machines_do_not_delay_others_behind_the_same_jump_host(
    sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connect, "LOGINS_PER_JUMP_HOST", 1)
    monkeypatch.setattr(login, "Deadlines", lambda: Deadlines(connect=120.0))
    with servers.running(tmp_path / "gate", "gate") as gate, contextlib.ExitStack() as silence:
        port = silence.enter_context(swarm.silent())
        text = sshd.ssh_config.replace(f"Port {sshd.port}", "")
        (tmp_path / "config").write_text(
            f"{text.replace('Host machine', 'Host alive dead-*')}{gate.ssh_config}"
        )
        jump, config = (("ProxyJump", "gate"),), str(tmp_path / "config")
        ports = {"dead-1": port, "dead-2": port, "dead-3": port, "alive": sshd.port}
        machines = [
            Machine(name, frozenset({"worker"}), Access(port=at, options=jump, config=config))
            for name, at in ports.items()
        ]
        person, came = Person(), list[str]()

        def visit(machine: Machine) -> None:
            """Connect. Once the live machine is done, dead ones refuse, to avoid a two-minute timeout."""
            try:
                way.connect(machine)
            finally:
                came.append(machine.name)
                if machine.name == "alive":
                    silence.close()

        door = LoginPrompter(tmp_path / "known", person.believe, person.secret)
        with connect.Connector(lambda event: None, door) as way:
            _, lost = connect.map_parallel({machine.name: machine for machine in machines}, visit)
    assert came[0] == "alive" and lost.keys() == {"dead-1", "dead-2", "dead-3"}
