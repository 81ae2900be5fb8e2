"""No machine receives the sudo password of a more trusted one."""

from __future__ import annotations

import contextlib
import itertools
import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import pytest

from kubeboot.cluster.machine.affiliation import KnownCluster
from kubeboot.config.node import Role
from kubeboot.fleet.access.discovered import Discovered, Trust
from kubeboot.fleet.access.sudo_passwords import SudoPasswords
from kubeboot.inventory.model import Access, Machine
from tests.cli.support import Ran, run
from tests.fakes import sshd as servers
from tests.fakes.ssh_trouble import SUDO
from tests.fakes.sshd import Sshd


def listed(name: str, role: Role, password: str | None = None) -> Machine:
    return Machine(name, frozenset({role}), Access(f"{name}.example", sudo_password=password))


def discovered(name: str, role: Role, host: str) -> Machine:
    entry = Machine(name, frozenset(), Access(host))
    return Discovered(name, role).on_probation(entry, Trust(KnownCluster("id", b"", frozenset())))


PLANE, WORKER = listed("cp-1", "control_plane"), listed("w-1", "worker")


def log_in(
    machines: Sequence[tuple[Machine, str]], given: str | None = None
) -> tuple[Mapping[Machine, list[str]], list[str]]:
    """Log in with a user who knows each machine's password. Return what they received, and the questions."""
    passwords, questions = SudoPasswords(given, lambda: None), list[str]()
    received: dict[Machine, list[str]] = {machine: [] for machine, _ in machines}
    for machine, right in machines:

        def ask(question: str, right: str = right) -> str:
            questions.append(question)
            return right

        while True:
            sent = passwords.choose(machine) or machine.access.sudo_password
            received[machine].extend(filter(None, [sent]))
            if sent == right:
                break
            assert passwords.replace(machine, "ops", sent, ask)
        passwords.note_login(machine, sent)
    return received, questions


def test_in_no_order_does_a_password_reach_a_less_trusted_machine() -> None:
    balancer, etcd = listed("lb-1", "load_balancer"), listed("e-1", "etcd")
    impostor = discovered("cp-1", "control_plane", "10.0.0.66")
    right = {PLANE: "planes", etcd: "etcd", WORKER: "workers", balancer: "balancers", impostor: "own"}
    for order in itertools.permutations(right.items()):
        received, _ = log_in(order)
        assert (received[WORKER], received[impostor]) == (["workers"], ["own"])
        assert set(received[balancer]) <= {"workers", "balancers"}
        assert all(len(each) <= 3 for each in received.values())


def test_a_shared_password_is_asked_for_once_except_for_a_discovered_machine() -> None:
    same, other = (
        discovered("node", "control_plane", "cp-1.example"),
        discovered("w-9", "worker", "10.0.0.66"),
    )
    machines = [(each, "same") for each in (WORKER, listed("w-2", "worker"), PLANE, same, other)]
    first, second = log_in(machines)[1]
    assert "w-1 and the other workers" in first and "10.0.0.66" in second
    assert log_in(machines, given="same")[1] == [second]


def test_the_password_of_a_demoted_control_plane_stays_with_it() -> None:
    demoted, later = listed("cp-3", "worker"), listed("w-2", "worker")
    received, questions = log_in([(WORKER, "workers"), (demoted, "planes"), (later, "workers")])
    assert received[later] == ["workers"] and "cp-3 alone" in questions[1]


def test_a_worker_that_refuses_the_inventorys_password_is_not_sent_another_machines() -> None:
    worker = listed("w-1", "worker", "outdated")
    assert log_in([(worker, "new")], given="planes")[0][worker] == ["outdated", "new"]


def test_a_machine_gets_three_attempts_and_a_skipped_stranger_does_not_end_the_questions() -> None:
    passwords, stranger = SudoPasswords(None, lambda: None), discovered("w-9", "worker", "10.0.0.66")
    assert not passwords.replace(stranger, "ops", None, lambda _: None)
    answers = iter("abcd")
    tries = [passwords.replace(WORKER, "ops", sent, lambda _: next(answers)) for sent in (None, *"abc")]
    assert tries == [True, True, True, False]


@pytest.fixture
def machines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Mapping[str, Sshd]]:
    """Start two SSH servers, whose sudo has the server's name as its password."""
    monkeypatch.setattr("kubeboot.host.ssh.exec.ROOT", "nobody-at-all")
    with contextlib.ExitStack() as stack:
        started = {}
        for role in ("control-plane", "worker"):
            (folder := tmp_path / role).mkdir()
            (folder / "sudo").write_text(f"#!/bin/sh\n{SUDO.replace('geheim es', role)}")
            (folder / "sudo").chmod(0o755)
            server = servers.running(folder / "sshd", environment=f"PATH={folder}:/usr/bin:/bin")
            started[role] = stack.enter_context(server)
        yield started


def execute(machines: Mapping[str, Sshd], folder: Path, *flags: str, stdin: str = "") -> Ran:
    def entry(role: str, sshd: Sshd) -> object:
        options = {"UserKnownHostsFile": f"{sshd.folder}/known_hosts", "IdentitiesOnly": "yes"}
        ssh = {"host": "127.0.0.1", "port": sshd.port, "keyFile": f"{sshd.folder}/client_key"}
        return {"name": f"{role[0]}-1", "role": role, "ssh": {**ssh, "options": options}}

    hosts = list(itertools.starmap(entry, machines.items()))
    file = folder / "cluster.yaml"
    file.write_text(json.dumps({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "hosts": hosts}))
    words = ("exec", "--config", str(file), "--sudo", *flags, "--", "true")
    return run(*words, stdin=stdin, tty=not stdin, env={"XDG_STATE_HOME": str(folder / "state")})


@pytest.mark.ssh
@pytest.mark.slow
@pytest.mark.parametrize("where", ["stdin", "terminal"])
def test_the_workers_password_comes_first_and_the_other_stays_with_the_control_plane(
    machines: Mapping[str, Sshd], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    answers = iter(("worker", "control-plane"))
    monkeypatch.setattr("getpass.getpass", lambda prompt: next(answers))
    if where == "stdin":
        ran = execute(machines, tmp_path, "-K", stdin="worker\ncontrol-plane\n")
    else:
        ran = execute(machines, tmp_path)
    assert ran.code == 0, ran.err
    assert set((machines["worker"].folder / "words").read_text().split()) == {"worker"}


@pytest.mark.ssh
@pytest.mark.slow
@pytest.mark.parametrize("first", ["", "wrong"])
def test_a_worker_never_gets_the_second_line(
    machines: Mapping[str, Sshd], tmp_path: Path, first: str
) -> None:
    (words := machines["worker"].folder / "words").touch()
    ran = execute(machines, tmp_path, "-K", stdin=f"{first}\ncontrol-plane\n")
    assert ran.code == 1
    assert "w-1: sudo" in ran.err and "c-1: sudo" not in ran.err
    assert words.read_text().split() == first.split()
