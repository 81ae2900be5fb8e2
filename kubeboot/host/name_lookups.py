"""Asks a machine's name servers whether every name below a domain exists."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.base import timeouts
from kubeboot.host.command import Query
from kubeboot.host.commands import sh

SECONDS = 1.5
"""Enough for the second name server if the first is silent, and less than a new Node needs for its images."""
_SCRIPT = """\
seconds=$1
export RES_OPTIONS="timeout:$2 attempts:3"
shift 2
read -r label </proc/sys/kernel/random/uuid || label=$$
for domain; do
    {
        timeout "$seconds" getent ahosts -- "kubeboot-$label.$domain." >/dev/null 2>&1
        printf '%s %s\\n' "$?" "$domain"
    } &
done
wait
"""
"""The C library also asks systemd-resolved. It gives up on silent name servers only after the time limit."""
_STATUSES = {"0": True, "2": False}


def wildcards(domains: tuple[str, ...]) -> Query[Mapping[str, bool | None]]:
    """Query whether a random name below each domain has an address; None if there is no response."""
    seconds = timeouts.scaled(SECONDS)
    script = sh("wildcards", _SCRIPT, f"{seconds:g}", str(max(1, int(seconds / SECONDS))), *domains)
    return Query(script, _parse, deadline=seconds + 30.0)


def _parse(output: bytes) -> Mapping[str, bool | None]:
    rows = (line.partition(" ") for line in output.decode(errors="replace").splitlines())
    return {domain: _STATUSES.get(status) for status, _, domain in rows}
