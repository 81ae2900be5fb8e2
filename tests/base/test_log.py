"""The log of a run is readable only by its owner, contains no secrets, and never makes the run fail."""

from __future__ import annotations

import json
import logging
import pathlib
import shlex
import stat
import subprocess
import sys
import urllib.parse
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import log
from kubeboot.cluster.options import InitResult
from kubeboot.engine import events
from kubeboot.engine.events import Notice
from tests.cli.actions import replaced
from tests.cli.support import run


def test_the_log_is_readable_only_by_its_owner_and_has_no_secrets(tmp_path: pathlib.Path) -> None:
    redactor = log.Redactor()
    redactor.add_secret("correct-horse")
    found = log.start("join", tmp_path / "logs", redactor)
    try:
        logging.getLogger("kubeboot.x").debug("token %s and %s", "abcdef.0123456789abcdef", "correct-horse")
        try:
            raise ValueError("--token abcdef.0123456789abcdef")
        except ValueError:
            logging.getLogger("kubeboot.x").exception("caught")
    finally:
        found.close()
    assert found.path is not None
    text = found.path.read_text()
    assert "0123456789abcdef" not in text
    assert "correct-horse" not in text
    assert "token abcdef.*** and ***" in text
    assert stat.S_IMODE(found.path.stat().st_mode) == 0o600
    assert stat.S_IMODE(found.path.parent.stat().st_mode) == 0o700


SECRETS = {
    "token": "abcdef.0123456789abcdef",
    "pem": "-----BEGIN EC PRIVATE KEY-----\nMHcCAQEE\n-----END EC PRIVATE KEY-----",
    "cut-pem": "-----BEGIN PRIVATE KEY-----\nMHcCAQEE",
    "base64-pem": "client-key-data: LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tCk1IY0NBUUVF",
    "base64-ec": "LS0tLS1CRUdJTiBFQyBQUklWQVRFIEtFWS0tLS0tCk1IY0NBUUVF",
    "base64-rsa": "LS0tLS1CRUdJTiBSU0EgUFJJVkFURSBLRVktLS0tLQpNSWNDQVFFRQ==",
    "jwt": "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJrOHMifQ.c2lnbmF0dXJlLWhlcmU",
    "bearer": "'Authorization': 'Bearer MHcCAQEE-0123456789abcdef'",
    "option": "--certificate-key MHcCAQEE0123456789abcdef",
}
KEYS = (
    "0123456789abcdef",
    "MHcCAQEE",
    "TUhjQ0FRRUU",
    "k1IY0NBUUVF",
    "MSWNDQVFFRQ",
    "pNSWNDQVFFRQ",
    "c2lnbmF0",
)


@pytest.mark.parametrize("text", SECRETS.values(), ids=SECRETS)
def test_secrets_with_a_known_format_are_redacted(text: str) -> None:
    cleaned = log.Redactor().redact(f"before {text} after")
    assert cleaned.startswith("before ")
    assert "***" in cleaned
    assert not any(key in cleaned for key in KEYS)


@pytest.mark.parametrize(
    "text",
    [
        "sha256:" + "0f" * 32,
        "/etc/kubernetes/pki/apiserver.crt",
        "registry.k8s.io/kube-apiserver:v1.37.3",
        "kubeboot.io/v1alpha1",
        "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----",
        "10.244.0.0/16 cluster.local",
        "give either --token or --token-file",
        "a control plane needs --certificate-key or --certificate-key-file",
    ],
)
def test_text_without_secrets_is_unchanged(text: str) -> None:
    assert log.Redactor().redact(text) == text


_AROUND = st.text("\t\n !\"#$&'(),/:;<=>?@[]^`{|}~", max_size=40)
_SECRETS = st.text(min_size=6, max_size=40).filter(lambda text: set(text) - set("*"))
_ENCODED = (
    str,
    json.dumps,
    repr,
    shlex.quote,
    lambda text: urllib.parse.quote(text, safe="", errors="replace"),
)


@given(_SECRETS, _AROUND, _AROUND, st.sampled_from(_ENCODED))
def test_a_registered_secret_is_redacted_in_every_encoding(
    secret: str, before: str, after: str, encoded: Callable[[str], str]
) -> None:
    redactor = log.Redactor()
    redactor.add_secret(secret)
    written = encoded(secret)
    cleaned = redactor.redact(before + written + after)
    assert secret not in cleaned and written not in cleaned


@given(
    st.text(min_size=log._UNIQUE_LENGTH, max_size=40).filter(lambda text: set(text) - set("*")),
    st.text(),
    st.text(),
)
def test_a_long_secret_is_also_redacted_inside_words(secret: str, before: str, after: str) -> None:
    redactor = log.Redactor()
    redactor.add_secret(secret)
    assert secret not in redactor.redact(before + secret + after)


@pytest.mark.parametrize(
    ("text", "cleaned"),
    [
        ("worker", "***"),
        ("worker.", "***."),
        ("me:worker@host --password=worker", "me:***@host --password=***"),
        ("a\\nworker%20worker", "a\\n***%20***"),
        ("worker-1 is no coworker of my.worker.example", None),
    ],
)
def test_a_password_is_redacted_only_as_a_whole_word(text: str, cleaned: str | None) -> None:
    redactor = log.Redactor()
    redactor.add_secret("worker")
    assert redactor.redact(text) == (text if cleaned is None else cleaned)


def test_a_multi_line_secret_is_redacted_line_by_line() -> None:
    redactor = log.Redactor()
    redactor.add_secret("first line\nsecond line")
    assert redactor.redact("  first line\n  second line\n") == "  ***\n  ***\n"


def test_quoted_text_controls_no_terminal_and_forges_no_record(capsys: pytest.CaptureFixture[str]) -> None:
    opened = log.start("up", None, log.Redactor(), echo=True)
    logging.getLogger("kubeboot.test").debug("%s", "a\x1b[2Jb\r\nc\x07\x9b1m\u202eüß🔑")
    opened.close()
    assert capsys.readouterr().err.endswith(r"a\x1b[2Jb" + "\n  " + r"c\x07\x9b1m\u202eüß🔑" + "\n")


def test_runs_in_the_same_second_have_separate_logs(tmp_path: pathlib.Path) -> None:
    paths = set()
    for _ in range(3):
        found = log.start("init", tmp_path, log.Redactor())
        paths.add(found.path)
        found.close()
    assert len(paths) == 3


def test_old_logs_are_removed_and_other_files_are_kept(tmp_path: pathlib.Path) -> None:
    for n in range(60):
        (tmp_path / f"2020-01-01T00-00-{n:02}-init.log").touch()
    (tmp_path / "notes.log").touch()
    log.start("init", tmp_path, log.Redactor()).close()
    left = sorted(p.name for p in tmp_path.iterdir())
    assert (len(left), left[0], "notes.log" in left) == (
        log.MAX_LOGS + 1,
        "2020-01-01T00-00-11-init.log",
        True,
    )


LOGS = """
import logging, pathlib, resource, sys
from kubeboot.base import log
found = log.start("init", pathlib.Path(sys.argv[1]), log.Redactor())
resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))
for _ in range(200):
    logging.getLogger("kubeboot").debug("x" * 99)
found.close()
"""


def test_a_full_log_disk_causes_no_failure_and_no_message(tmp_path: pathlib.Path) -> None:
    done = subprocess.run(
        (sys.executable, "-c", LOGS, str(tmp_path)), capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert next(tmp_path.iterdir()).stat().st_size == 4096


def test_a_log_that_cannot_be_written_causes_no_failure(tmp_path: pathlib.Path) -> None:
    (tmp_path / "file").touch()
    found = log.start("init", tmp_path / "file" / "logs", log.Redactor())
    assert found.path is None
    found.close()


@pytest.mark.parametrize(
    ("uid", "environ", "expected"),
    [
        (0, {"XDG_STATE_HOME": "/s"}, "/var/log/kubeboot"),
        (7, {"XDG_STATE_HOME": "/s", "HOME": "/h"}, "/s/kubeboot"),
        (7, {"HOME": "/h"}, "/h/.local/state/kubeboot"),
    ],
)
def test_the_log_directory_depends_on_the_user_and_environment(
    uid: int, environ: dict[str, str], expected: str
) -> None:
    assert str(log.default_directory(environ, uid)) == expected


def test_events_and_warnings_of_a_run_are_in_its_log() -> None:
    def act(options: object, emit: events.Emit) -> InitResult:
        emit(Notice("info", "hello abcdef.0123456789abcdef"))
        return InitResult(0, 1, 0.1)

    with replaced("init", act):
        ran = run("init")
        shown = run("init", "-vv")
        quiet = run("init", "-vvq")
    assert "hello abcdef.***" in (ran.log or "")
    assert "DEBUG" in shown.err
    assert "DEBUG" not in ran.err + quiet.err
