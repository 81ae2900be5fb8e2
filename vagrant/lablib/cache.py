"""The build cache: one directory per name and key, outside the checkout.

A build writes to a temporary directory that is renamed into place when it is complete, so an interrupted
build leaves no partial result under a final name. Checkouts share the cache, so each entry has a lock.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import json
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from lablib import progress

Build = Callable[[Path], None]


def root() -> Path:
    """Return the cache directory: $KUBEBOOT_LAB_CACHE, or kubeboot-lab in the user's cache directory."""
    override = os.environ.get("KUBEBOOT_LAB_CACHE")
    if override:
        return Path(override).absolute()
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kubeboot-lab"


def key_of(*parts: object) -> str:
    """Return a key for JSON values and files.

    A Path is hashed by its content, so moving a checkout rebuilds nothing.
    """
    text = json.dumps(parts, sort_keys=True, default=_content)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def entry(name: str, key: str) -> Path:
    """Return the path of the entry with this name and key, which may not exist yet."""
    return root() / f"{name}-{key}"


def cached(name: str, key: str, build: Build) -> Path:
    """Return the entry for this name and key, calling `build` to fill it if it does not exist.

    `build` receives an empty directory. Its exceptions propagate, and the next call starts the build again.
    """
    done = entry(name, key)
    if done.is_dir():
        return done
    with exclusive(done.name):
        if not done.is_dir():
            _fill(done, build)
    return done


@contextlib.contextmanager
def exclusive(what: str) -> Iterator[None]:
    """Hold a lock that keeps other processes and threads from building the same thing."""
    locks = root() / ".locks"
    locks.mkdir(parents=True, exist_ok=True)
    with (locks / what).open("w") as handle:
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            progress.say(f"waiting for another build of {what}")
            fcntl.flock(handle, fcntl.LOCK_EX)
        yield


@contextlib.contextmanager
def workplace() -> Iterator[Path]:
    """Yield a temporary directory from which a build can move its results into cache entries."""
    root().mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".made-", dir=root()) as directory:
        yield Path(directory)


def prune(name: str, *keys: str) -> list[Path]:
    """Remove the entries of `name` that have none of these keys, and return their paths."""
    keep = {entry(name, key) for key in keys}
    pattern = f"{name}-{'[0-9a-f]' * len(keys[0])}"
    gone = [each for each in sorted(root().glob(pattern)) if each not in keep]
    for each in gone:
        shutil.rmtree(each)
    return gone


def _fill(done: Path, build: Build) -> None:
    partial = done.with_name(f".partial-{done.name}")
    if partial.exists():
        shutil.rmtree(partial)
    partial.mkdir(parents=True)
    build(partial)
    os.sync()  # a power failure must not leave incomplete files under the final name
    partial.rename(done)


def _content(value: object) -> str:
    if isinstance(value, Path):
        return hashlib.sha256(value.read_bytes()).hexdigest()
    raise TypeError(f"{value!r} cannot be part of a cache key")
