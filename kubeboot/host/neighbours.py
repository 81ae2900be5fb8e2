"""The kernel's neighbour table, which keeps the entry of a machine that has stopped responding."""

from __future__ import annotations

from kubeboot.host.command import Query

_SCRIPT = b"""\
left=$2
while [ "$left" -gt 0 ]; do
    entry=$(ip -statistics neighbour show to "$1") || exit
    case $entry in
        *used*/[0-3]/*REACHABLE*) echo yes; exit ;;
        *REACHABLE* | *DELAY* | *PROBE*) sleep 1 ;;
        *lladdr*) exit 0 ;;
        *) echo no; exit ;;
    esac
    left=$((left - 1))
done
"""
"""The second number in `used 1/2/3` is the age of the last reply, in seconds."""


def replies(address: str, seconds: int) -> Query[bool | None]:
    """Query whether a neighbour replies to the probes that a recent packet to it has caused.

    The result is None if the kernel is not probing it, or has not finished within `seconds`.
    """
    argv = ("sh", "-s", address, str(seconds))
    return Query(argv, {b"yes\n": True, b"no\n": False}.get, stdin=_SCRIPT, deadline=seconds + 30.0)
