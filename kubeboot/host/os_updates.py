"""The commands that list and install updates of the operating system, and that reboot it."""

from __future__ import annotations

import re
from collections.abc import Mapping

from kubeboot.host import packages
from kubeboot.host.command import Command, Query
from kubeboot.host.commands import sh
from kubeboot.host.distributions import PackageManager
from kubeboot.host.model import PackageUpdates
from kubeboot.host.package_managers import apt, dnf, protected, zypper
from kubeboot.host.shell import lock_files

_SCRIPTS = {"debian": apt.SCRIPTS, "rhel": dnf.SCRIPTS, "suse": zypper.SCRIPTS}
REBOOT_REQUEST = "/run/kubeboot-reboot-required"
"""kubeboot's own reason for a reboot. Its absence afterwards proves that the machine has booted."""
_LOCK = "/run/kubeboot-packages.lock"
"""Held until the package manager and the search for replaced files have ended, also if kubeboot is killed."""

_START = f"""\
end=$(($(date +%s) + $1)) program=$2 protected=$3
{packages.PREAMBLE}\
work=$(mktemp -d /var/tmp/kubeboot-packages.XXXXXX) || exit
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
section() {{ printf '%s\\n' "--- kubeboot: $1" "$output"; }}
"""
"""SECONDS PROGRAM PROTECTED: the beginning of every script."""
_SECTION = re.compile(r"^--- kubeboot: (\w+)\n", re.MULTILINE)

_AFTER_UPGRADE = f"""\
result=$?
keep_sshd_usable || result=1
SYSTEMD_OFFLINE=0 systemctl daemon-reload
for maps in $(grep -lsE ' /(usr/)?(s?bin|lib[^/]*)/.* \\(deleted\\)$' /proc/[0-9]*/maps); do
    if grep -qs ':/system.slice/.*\\.service$' "${{maps%maps}}cgroup"; then
        echo "services still use replaced files" >{REBOOT_REQUEST}
        break
    fi
done
[ "$result" = 0 ] || fail
"""
"""Packages restart no service, so only a reboot makes services use their updates.

Nothing is printed before the end, because that would kill the script if the connection is lost.
"""


def _argv(name: str, script: str, manager: PackageManager) -> tuple[str, ...]:
    return sh(
        name, _START + script, str(packages.LOCK_SECONDS), manager.program, " ".join(protected.PATTERNS)
    )


def list_updates(manager: PackageManager, proxy: Mapping[str, str]) -> Query[PackageUpdates]:
    """Query the packages that `upgrade` would install, according to the current repositories."""
    scripts = _SCRIPTS[manager.family]

    def parse(out: bytes) -> PackageUpdates:
        parts = _SECTION.split(out.decode(errors="replace"))
        listing = scripts.parse(dict(zip(parts[1::2], parts[2::2], strict=True)))
        left_out = sorted(listing.left_out)
        return PackageUpdates(
            names=tuple(sorted(listing.installed)),
            problem=listing.repository_problem,
            withheld=tuple(filter(protected.is_user_managed, left_out)),
            kept_back=tuple(name for name in left_out if not protected.is_protected(name)),
            unprotected=tuple(filter(protected.is_protected, sorted(listing.installed | listing.removed))),
        )

    argv = _argv("list updates", scripts.list, manager)
    return Query(argv, parse, stdin=packages.proxy_input(proxy), deadline=packages.LOCK_SECONDS + 600.0)


def upgrade(manager: PackageManager) -> Command:
    """Install the updates that `list_updates` has named; `packages.proxy_input` is its input."""
    script = f"remember_sshd\n{_SCRIPTS[manager.family].upgrade}{_AFTER_UPGRADE}"
    argv = _argv("upgrade packages", script, manager)
    locked = sh("upgrade packages", lock_files.RUN_LOCKED, _LOCK, *argv)
    return Command(locked, deadline=packages.LOCK_SECONDS + 3600.0)


def reboot_reasons(root: str = "") -> Query[tuple[str, ...]]:
    """Query why the machine needs a reboot."""
    from kubeboot.base import templating  # jinja2 is slow to import, and few commands on a host need it

    script = templating.read("os/reboot-reasons.sh") + 'reboot_reasons "$1"'
    return Query(sh("reboot reasons", script, root), lambda out: tuple(out.decode().splitlines()))


def reboot() -> Command:
    """Begin the reboot that REBOOT_REQUEST asks for. Repeated after a lost connection, it does nothing."""
    script = '[ ! -e "$1" ] || [ "$(systemctl is-system-running)" = stopping ] || systemctl reboot'
    return Command(sh("reboot", script, REBOOT_REQUEST))


def is_shutting_down() -> Query[bool]:
    """Query whether systemd is stopping the machine."""
    return Query(
        sh("system state", "systemctl is-system-running; true"), lambda out: out.strip() == b"stopping"
    )
