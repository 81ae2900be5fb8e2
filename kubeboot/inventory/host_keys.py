"""Host keys that the cluster stores, so that other workstations need not verify them again.

Each key is stored as a known_hosts line with one host name, the key type and the key.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kubeboot.inventory import model
from kubeboot.inventory.model import parse_host_key

KnownHostsLines = Mapping[str, tuple[str, ...]]
"""The host keys of each machine and of its jump hosts, by machine name."""


def merge(stored_lines: Iterable[str], shown_lines: Iterable[str]) -> tuple[str, ...]:
    """Return the stored keys of a machine, updated with the keys that it presented in this run.

    If a host presents a different key of the same type, it was reinstalled, and all its older keys are
    dropped. Other keys are kept, because another workstation may use other jump hosts. A name that could not
    be parsed again (an alias may be any text) is not stored.
    """
    new = {_parts(line)[:2]: line for line in shown_lines if _is_valid(line)}
    stored = {_parts(line)[:2]: line for line in stored_lines}
    reinstalled = {name for (name, kind), line in new.items() if stored.get((name, kind), line) != line}
    kept = {key: line for key, line in stored.items() if key[0] not in reinstalled}
    return tuple(line for _, line in sorted({**kept, **new}.items()))


def validated(lines: Iterable[str]) -> tuple[str, ...]:
    """Return the lines. Raise ValueError if a line is not the key of a single host."""
    return tuple(_validated(line) for line in lines)


def keys_by_host(lines_by_machine: KnownHostsLines) -> dict[str, tuple[str, ...]]:
    """Return the public keys (`type base64`) by host name."""
    keys: dict[str, dict[str, None]] = {}
    for lines in lines_by_machine.values():
        for name, kind, key in map(_parts, lines):
            keys.setdefault(name, {})[f"{kind} {key}"] = None
    return {name: tuple(public_keys) for name, public_keys in keys.items()}


def _is_valid(line: str) -> bool:
    try:
        return _validated(line) == line
    except ValueError:
        return False


def _validated(line: str) -> str:
    name, kind, key = _parts(line)
    host, _, port = name.removeprefix("[").partition("]:")
    if not model.is_host(host) or name.startswith("[") != bool(port) or not (port or "0").isdigit():
        raise ValueError(f"{name!r} is not a valid host name for a known_hosts file")
    return f"{name} {parse_host_key(f'{kind} {key}')}"


def _parts(line: str) -> tuple[str, str, str]:
    name, kind, key = line.split(" ")
    return name, kind, key
