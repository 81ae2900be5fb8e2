"""An invalid command line is reported, with the closest valid spelling, before the machine is examined."""

from __future__ import annotations

import contextlib
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import errors
from kubeboot.cli import app
from kubeboot.host.local import LocalView
from tests.cli.actions import replaced
from tests.cli.support import run


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        (("inti",), "did you mean `init`?"),
        (("jion",), "did you mean `join`?"),
        (("kubeconfg",), "did you mean `kubeconfig`?"),
        (("token", "lst"), "did you mean `list`?"),
        (("config", "valdate"), "did you mean `validate`?"),
        (("init", "--dryrun"), "did you mean `--dry-run`?"),
        (("init", "--pod-network-cird", "x"), "did you mean `--pod-network-cidr`?"),
        (("join", "--discovery-token-ca-cert-hsh", "x"), "did you mean `--discovery-token-ca-cert-"),
        (("zzzzzz",), "see `kubeboot --help`"),
        (("init", "--zzzzzz"), "see `kubeboot init --help`"),
        (("init", "--foo"), "see `kubeboot init --help`"),
        (("init", "--lock", "x"), "see `kubeboot init --help`"),
        (("up", "--foo"), "see `kubeboot up --help`"),
        (("reset", "--fore"), "did you mean `--force`?"),
        (("completion", "powershell"), "see `kubeboot completion --help`"),
        (("version", "-o"), "see `kubeboot --help`"),
    ],
)
def test_did_you_mean(line: tuple[str, ...], hint: str) -> None:
    ran = run(*line)
    assert (ran.code, ran.out) == (2, "")
    assert f"hint: {hint}" in ran.err
    first = ran.err.splitlines()[0].removeprefix("error: ")
    assert first[0].islower() or first[0] == "`"
    assert not first.endswith(".")


def test_an_unreadable_file_is_reported_with_a_hint() -> None:
    ran = run("init", "--token-file", "/nonexistent/token")
    assert ran.code == 2
    assert "--token-file /nonexistent/token cannot be read: no such file" in ran.err.splitlines()[0]
    assert "hint: specify a file" in ran.err


JOIN = ("join", "127.0.0.1:1", "--token", "abcdef.0123456789abcdef")
PINNED = ("--discovery-token-ca-cert-hash", f"sha256:{'0f' * 32}")


@pytest.mark.parametrize("line", [("init",), ("etcd", "init"), (*JOIN, *PINNED)], ids=" ".join)
@pytest.mark.parametrize("dry", [(), ("--dry-run",)], ids=["", "dry"])
def test_a_missing_bundle_is_reported_before_the_machine_is_examined(
    line: tuple[str, ...], dry: tuple[str, ...]
) -> None:
    with mock.patch.object(LocalView, "facts", side_effect=AssertionError("looked at")):
        ran = run(*line, *dry, "--bundle", "/nonexistent/k.bundle")
    assert (ran.code, ran.out) == (4, "")
    assert ran.err.splitlines()[0] == "error: bundle /nonexistent/k.bundle does not exist"
    assert "--bundle" in ran.err.split("hint: ")[1]


WORDS = st.sampled_from(
    ["init", "join", "reset", "token", "create", "list", "delete", "config", "print", "validate",
     "--config", "-", "--token", "--dry-run", "--yes", "-o", "json", "-v", "-q", "--debug", "--color",
     "never", "--help", "--", "10.0.0.11:8443", "abcdef.0123456789abcdef", "--node-name", "\x1b[31m", "",
     "--discovery-token-ca-cert-hash", f"sha256:{'0f' * 32}", "--pod-network-cidr", "10.0.0.0/8",
     "--token-ttl", "0", "=", "--=", "-x"]
)  # fmt: skip
TEXTS = st.text(st.characters(blacklist_characters="\0", blacklist_categories=()), max_size=30)
ACTIONS = ("init", "join", "reset", "status", "preflight", "doctor", "kubeconfig", "administrator")
DOCUMENTED = {0, 1, 2, 3, 4, 5, 6, 7, 130}


@given(st.lists(st.one_of(WORDS, TEXTS), max_size=8), st.text(max_size=60))
def test_no_command_line_gives_a_traceback(line: list[str], stdin: str) -> None:
    with contextlib.ExitStack() as stack:
        for name in ACTIONS:
            stack.enter_context(replaced(name, side_effect=errors.Unreachable("nobody there")))
        ran = run(*line, stdin=stdin.encode("utf-8", "replace"))
    assert ran.code in DOCUMENTED
    assert "KB_BUG" not in ran.err
    told = "--debug" in line or sum(word in ("-v", "--verbose") for word in line) > 1
    assert "Traceback" not in ran.err or told


def test_every_command_is_in_the_table() -> None:
    assert set(app.COMMANDS) == {
        "init", "join", "reset", "status", "preflight", "token", "kubeconfig", "config", "completion",
        "version", "certs", "node", "artifacts", "bundle", "support", "doctor", "etcd", "backup", "restore",
        "up", "plan", "down", "exec", "os", "ssh", "cp", "upgrade", "adopt", "addon", "open", "cloud-init",
        "verify",
        "access",
    }  # fmt: skip
