"""Run real command lines in an environment where nothing is reachable and nothing may be changed."""

from __future__ import annotations

import contextlib
import os
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NoReturn
from unittest import mock

from kubeboot.base import errors, user_files
from kubeboot.config import existing_cluster
from tests.cli.actions import replaced
from tests.cli.support import Ran, run
from tests.malformed import files as zoo
from tests.malformed.untouched import watched

TOKEN, KEY = "abcdef.0123456789abcdef", "0f" * 32
HASH = f"sha256:{KEY}"
REACHING = (
    "init", "join", "reset", "preflight", "doctor", "support", "status", "up", "plan", "down", "exec",
    "etcd member", "etcd recover", "etcd status", "etcd export", "etcd remove",
)  # fmt: skip
"""Actions that begin by examining a machine. They are replaced by a fake that raises Unreachable."""
HOW: Mapping[str, str] = {
    "validate": "config validate @",
    "migrate": "config migrate @",
    "external-etcd": "init --external-etcd @ --dry-run",
    "etcd-join": "etcd join @ --dry-run",
    "token-file": f"join 127.0.0.1:1 --token-file @ --discovery-token-ca-cert-hash {HASH}",
    "key-file": "certs upload --certificate-key-file @",
    "kubeconfig": "token list --kubeconfig @",
    "bundle-show": "bundle show @",
    "list-bundle": "artifacts list --bundle @",
    "lock": "artifacts list --lock @",
    "from": "bundle create --from @ --to /nonexistent/x",
    "snapshot": "etcd snapshot status @",
    "policy": "config print --effective --config -",
    "admission": "config print --effective --config -",
    "patches": "config print --effective --config -",
}
"""The command for each kind of file. `@` is the file; the last three get it from a cluster file."""
FIELDS: Mapping[str, str] = {
    "policy": "audit: {policyFile: %s}",
    "admission": "admission: {configFile: %s}",
    "patches": "patches: {directory: %s}",
}


def _gone(options: object = None, *_: object, **__: object) -> NoReturn:
    """Fail as if there were no reachable machine, and no cluster whose settings override the defaults."""
    existing_cluster.require_no_default_conflicts(getattr(options, "default_conflicts", ()))
    raise errors.Unreachable("nobody there")


def _refused(*_: object, **__: object) -> NoReturn:
    raise ConnectionRefusedError(111, "Connection refused")


class Changed(AssertionError):
    """A command changed a file, started a process or opened a connection."""


def given(how: str, name: bytes) -> Ran:
    """Run the command HOW[how] with the file `name`."""
    path = os.fsdecode(name)
    words = [path if word == "@" else word for word in HOW[how].split()]
    text = zoo.HEAD + (FIELDS[how] % f'"{path}"').encode(errors="surrogateescape") if how in FIELDS else b""
    return untouched(words, text)


def untouched(words: Sequence[str], stdin: bytes = b"", env: Mapping[str, str] | None = None) -> Ran:
    """Run a command line, and raise Changed if it has any side effect."""
    ours = Path(tempfile.gettempdir()) / "tmp"  # the log's directory
    with contextlib.ExitStack() as stack:
        for name in REACHING:
            stack.enter_context(replaced(name, _gone))
        stack.enter_context(mock.patch.object(user_files, "PIPE_TIMEOUT", 0.02))
        stack.enter_context(mock.patch("socket.create_connection", _refused))
        seen = stack.enter_context(watched(ours))
        ran = run(*words, stdin=stdin, env=env)
    if seen:
        raise Changed(ascii((words, seen)))
    return ran


def reason(ran: Ran) -> str:
    """Return the reason ID that the command printed, or `-` if it printed none."""
    found = re.findall(r"reason (KB_\w+)", ran.err)
    return found[-1] if found else "-"


def is_traceback(ran: Ran) -> bool:
    """Return whether the command printed a traceback or reported a bug."""
    return "Traceback (most" in ran.err + ran.out or "KB_BUG" in ran.err


@contextlib.contextmanager
def files() -> Iterator[Mapping[str, bytes]]:
    """Create the malformed files in a temporary directory, and yield their paths by name."""
    with tempfile.TemporaryDirectory(prefix="zoo-") as directory:
        yield zoo.make(Path(directory))


def picture(*roots: str) -> dict[str, tuple[int, ...]]:
    """Return the mode, owner, size and timestamps of every file under `roots`."""
    found: dict[str, tuple[int, ...]] = {}
    for root in roots:
        for folder, folders, names in os.walk(root):
            for name in (*folders, *names):
                path = os.path.join(folder, name)  # noqa: PTH118
                with contextlib.suppress(FileNotFoundError):
                    one = os.lstat(path)
                    found[path] = (one.st_mode, one.st_uid, one.st_size, one.st_mtime_ns, one.st_ctime_ns)
    return found
