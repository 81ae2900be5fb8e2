"""A file to which a shell redirects a secret becomes private, whatever the umask was."""

from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.cli.console import Console, Stream
from tests.fakes.datacentre import clusters


def prepare(path: Path) -> None:
    with path.open("w") as file, contextlib.redirect_stdout(file):
        Console({}).prepare_for_secret()


@pytest.mark.parametrize("mode", [0o644, 0o660, 0o606, 0o600])
def test_only_the_owner_can_read_the_file(tmp_path: Path, mode: int) -> None:
    (path := tmp_path / "config").touch()
    path.chmod(mode)
    prepare(path)
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_device_keeps_its_mode() -> None:
    with mock.patch.object(os, "fchmod") as change:
        prepare(Path(os.devnull))
    assert not change.called


def test_a_file_that_stays_readable_is_refused(tmp_path: Path) -> None:
    (path := tmp_path / "config").touch()
    path.chmod(0o644)
    refusal = PermissionError(errno.EPERM, "Operation not permitted")
    with mock.patch.object(os, "fchmod", side_effect=refusal), pytest.raises(errors.KubebootError) as raised:
        prepare(path)
    assert raised.value.reason == "KB_OUTPUT"


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "init",
        "kubeconfig",
        "token create --print-join-command",
        "token generate",
        "certs upload",
        "certs certificate-key",
        "access issue alice --role view",
    ],
)
def test_no_secret_is_created_or_printed_before_the_file_is_private(line: str) -> None:
    centre = clusters.created("cp-1").centre
    with mock.patch.object(Stream, "make_private", side_effect=PermissionError(errno.EPERM, "No")):
        result = centre.run(line, on="cp-1")
    assert result.code == 1 and "KB_OUTPUT" in result.err
    assert not result.out and not result.changes
