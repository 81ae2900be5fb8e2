"""`kubeboot join`: its endpoint, token and CA certificate hashes, and invalid command lines."""

from __future__ import annotations

import json
import pathlib
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.cluster.options import JoinResult
from kubeboot.engine.values import Secret
from tests.cli.actions import JOIN, PIN, TOKEN, Actions, replaced
from tests.cli.support import golden, run
from tests.every import every


def test_join_reads_its_options_from_the_command_line(acts: Actions) -> None:
    ran = run(*JOIN, "--node-name", "w-1", "--apiserver-advertise-address", "10.0.0.21")
    assert (ran.code, ran.out) == (0, "")
    (found,) = acts.asked
    assert (found.host, found.port, found.token, found.ca_pins) == ("10.0.0.11", 8443, Secret(TOKEN), (PIN,))
    assert (found.spec.node.name, found.spec.node.advertise_address) == ("w-1", "10.0.0.21")
    golden("cli-join-screen.txt", ran.err)


@pytest.mark.parametrize(
    ("words", "role"),
    [
        ((), "worker"),
        (("--role", "worker"), "worker"),
        (("--control-plane",), "control_plane"),
        (("--control-plane", "--role", "control-plane"), "control_plane"),
        (("--role", "lb"), "load_balancer"),
    ],
)
def test_the_flags_select_the_role_of_the_joining_machine(
    acts: Actions, words: tuple[str, ...], role: str
) -> None:
    run(*JOIN, *words)
    assert acts.asked[0].role == role


def test_a_load_balancer_that_has_joined_is_not_called_a_node(acts: Actions) -> None:
    acts.answers["join"] = JoinResult(4, 0, 2.0, "lb-1", "prod", role="load_balancer")
    said = run(*JOIN, "--role", "lb").err
    assert "lb-1 now balances requests to prod's API servers" in said and "node" not in said


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("k8s.example.org:6443", ("k8s.example.org", 6443)),
        ("[fd00::1]:8443", ("fd00::1", 8443)),
        ("10.0.0.11:1", ("10.0.0.11", 1)),
    ],
)
def test_join_endpoints(acts: Actions, endpoint: str, expected: tuple[str, int]) -> None:
    run("join", endpoint, *JOIN[2:])
    assert (acts.asked[0].host, acts.asked[0].port) == expected


def test_ca_cert_hashes_are_case_insensitive_and_may_be_repeated(acts: Actions) -> None:
    other = f"sha256:{'AB' * 32}"
    run(*JOIN, "--discovery-token-ca-cert-hash", f"{other},{PIN}")
    assert acts.asked[0].ca_pins == (PIN, other.lower())


def test_the_token_can_come_from_a_file_stdin_or_the_environment(
    acts: Actions, tmp_path: pathlib.Path
) -> None:
    path = tmp_path / "token"
    path.write_text(f"{TOKEN}\n")
    rest = (JOIN[0], JOIN[1], *JOIN[4:])
    run(*rest, "--token-file", str(path))
    run(*rest, "--token-file", "-", stdin=f"{TOKEN}\n")
    run(*rest, env={"KUBEBOOT_TOKEN": TOKEN})
    run(*rest, "--token-file", str(path), env={"KUBEBOOT_TOKEN": "zzzzzz.0000000000000000"})
    assert [found.token for found in acts.asked] == [Secret(TOKEN)] * 4


def test_the_token_is_removed_from_the_environment_of_child_processes(acts: Actions) -> None:
    import os

    seen: list[bool] = []

    def look(options: Any, emit: Any) -> Any:
        seen.append("KUBEBOOT_TOKEN" in os.environ)
        return acts.answers["join"]

    with replaced("join", look):
        run(JOIN[0], JOIN[1], *JOIN[4:], env={"KUBEBOOT_TOKEN": TOKEN})
    assert seen == [False]


BAD_JOINS: list[tuple[tuple[str, ...], str]] = [
    (("join",), "no cluster was specified"),
    (("join", "", *JOIN[2:]), "has no host"),
    (("join", "10.0.0.11", *JOIN[2:]), "has no port"),
    (("join", "10.0.0.11:", *JOIN[2:]), "has no port after the colon"),
    (("join", "10.0.0.11:0", *JOIN[2:]), "is not between"),
    (("join", "10.0.0.11:65536", *JOIN[2:]), "is not between"),
    (("join", "10.0.0.11:x", *JOIN[2:]), "invalid port: `x` is not a number"),
    (("join", "10.0.0.11:+8443", *JOIN[2:]), "is not a number"),
    (("join", "10.0.0.11:٣", *JOIN[2:]), "is not a number"),
    (("join", "10.0.0.256:8443", *JOIN[2:]), "is not an IPv4 address"),
    (("join", "10.0.0:8443", *JOIN[2:]), "is not an IPv4 address"),
    (("join", "https://10.0.0.11:8443", *JOIN[2:]), "is a URL"),
    (("join", "fd00::1:8443", *JOIN[2:]), "without brackets"),
    (("join", "[fd00::1", *JOIN[2:]), "[IPv6 address]:port"),
    (("join", "[fd00::1]8443", *JOIN[2:]), "[IPv6 address]:port"),
    (("join", "[10.0.0.11]:8443", *JOIN[2:]), "[IPv6 address]:port"),
    (("join", "[fd00::1]", *JOIN[2:]), "has no port"),
    (("join", "UPPER.example.org:8443", *JOIN[2:]), "lower-case"),
    (("join", "under_score:8443", *JOIN[2:]), "lower-case"),
    (("join", "-dash.example.org:8443", *JOIN[2:]), "no such option"),
    (("join", "a..b:8443", *JOIN[2:]), "two in a row"),
    (("join", "a b:8443", *JOIN[2:]), "must consist of lower-case"),
    (("join", f"{'a' * 64}:8443", *JOIN[2:]), "longer than 63"),
    (("join", f"{'a.' * 130}a:8443", *JOIN[2:]), "longer than 253"),
    (("join", "10.0.0.11:8443", "extra", *JOIN[2:]), "unexpected extra argument"),
    ((*JOIN[:2], "--discovery-token-ca-cert-hash", PIN), "no token"),
    (JOIN[:4], "--discovery-token-ca-cert-hash is required"),
    ((*JOIN[:2], "--token", "abcdef", *JOIN[4:]), "the bootstrap token is invalid"),
    ((*JOIN[:2], "--token", "ABCDEF.0123456789abcdef", *JOIN[4:]), "the bootstrap token is invalid"),
    ((*JOIN[:2], "--token", "", *JOIN[4:]), "the bootstrap token is invalid"),
    ((*JOIN[:2], "--token", f"{TOKEN}0", *JOIN[4:]), "the bootstrap token is invalid"),
    ((*JOIN[:2], "--token", f"{TOKEN}\n{TOKEN}", *JOIN[4:]), "the bootstrap token is invalid"),
    ((*JOIN[:2], "--token"), "requires an argument"),
    ((*JOIN, "--token-file", "/nonexistent"), "not both"),
    ((*JOIN[:2], "--token-file", "/nonexistent", *JOIN[4:]), "no such file"),
    ((*JOIN[:2], "--token-file", "/", *JOIN[4:]), "is a directory"),
    ((*JOIN[:2], "--token-file", "/dev/null", *JOIN[4:]), "the bootstrap token is invalid"),
    ((*JOIN[:2], "--token-file", "-", *JOIN[4:]), "the bootstrap token is invalid"),
    ((*JOIN[:2], "--token-file", "-", "--config", "-", *JOIN[4:]), "can be read only once"),
    ((*JOIN[:4], "--discovery-token-ca-cert-hash", "1f" * 32), "not the hash"),
    ((*JOIN[:4], "--discovery-token-ca-cert-hash", "sha256:1f"), "not the hash"),
    ((*JOIN[:4], "--discovery-token-ca-cert-hash", f"sha1:{'1f' * 20}"), "not the hash"),
    ((*JOIN[:4], "--discovery-token-ca-cert-hash", f"sha256:{'xx' * 32}"), "not the hash"),
    ((*JOIN[:4], "--discovery-token-ca-cert-hash", ","), "--discovery-token-ca-cert-hash is required"),
    ((*JOIN, "--discovery-token-unsafe-skip-ca-verification"), "no such option"),
    ((*JOIN, "--role", "master"), "is not one of"),
    ((*JOIN, "--role", "lb", "--control-plane"), "contradict each other"),
    ((*JOIN, "--role", "lb", "--certificate-key", "1f" * 32), "can only be used with --control-plane"),
    ((*JOIN, "--node-name", "_"), "--node-name"),
    ((*JOIN, "--skip-phases", "dnss"), "phase `dnss` does not exist"),
    ((*JOIN, "--timeout-scale", "0"), "not a number from"),
    ((*JOIN, "--timeout-scale", "nan"), "not a number from"),
    ((*JOIN, "--timeout-scale", "fast"), "not a number from"),
    ((*JOIN, "-o", "xml"), "is not one of"),
    ((*JOIN, "--color", "sometimes"), "is not one of"),
]


@every(("line", "message"), BAD_JOINS, ids=lambda v: v[:40] if isinstance(v, str) else "")
def test_a_bad_join_is_refused_before_anything_happens(
    acts: Actions, line: tuple[str, ...], message: str
) -> None:
    ran = run(*line)
    assert (ran.code, ran.out, ran.log, acts.asked) == (2, "", None, [])
    assert message in ran.err.lower() or message in ran.err
    assert "Traceback" not in ran.err
    assert "0123456789abcdef" not in ran.err


def test_the_exit_code_reason_and_hint_of_an_error_are_reported(acts: Actions) -> None:
    acts.answers["join"] = errors.Unreachable("10.0.0.11:8443 does not answer", hint="is it up?", host="cp-1")
    ran = run(*JOIN)
    assert ran.code == 5
    assert ran.err.startswith(
        "error: 10.0.0.11:8443 does not answer\n  host   cp-1\n\nhint: is it up?\nlog: DIR/logs/"
    )
    assert ran.err.endswith("   exit 5, reason KB_UNREACHABLE\n")
    found = json.loads(run(*JOIN, "-o", "json").out)
    assert (found["kind"], found["hint"], found["exitCode"]) == ("Error", "is it up?", 5)


@pytest.mark.parametrize(
    ("version", "fields", "flags", "seconds"),
    [
        (4, "", (), 300),
        (4, "", ("--timeout-scale=2",), 600),
        (4, "timeouts: {discovery: 0s}", (), 0),
        (4, "timeouts: {discovery: 10m}", ("--wait=0",), 0),
        (3, "discovery: {timeout: 1m30s}", (), 90),
    ],
)
def test_the_wait_comes_from_the_flag_or_else_from_kubeadms_file(
    acts: Actions, tmp_path: pathlib.Path, version: int, fields: str, flags: tuple[str, ...], seconds: int
) -> None:
    file = tmp_path / "join.yaml"
    file.write_text(f"apiVersion: kubeadm.k8s.io/v1beta{version}\nkind: JoinConfiguration\n{fields}")
    assert "warning" not in run(*JOIN, f"--config={file}", *flags).err
    assert acts.asked[0].wait.total_seconds() == seconds
