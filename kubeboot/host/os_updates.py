"""The commands that list and install updates of the operating system, and that reboot it."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping

from kubeboot.host import packages
from kubeboot.host.command import Command, Query
from kubeboot.host.commands import sh
from kubeboot.host.distributions import Family, PackageManager
from kubeboot.host.model import PackageUpdates

_USER_MANAGED = (
    "containerd", "containerd.io", "cri-dockerd", "cri-o", "cri-o-runc", "docker", "docker-ce",
    "docker-ce-cli", "docker-ce-rootless-extras", "docker.io", "etcd", "etcd-server", "moby-containerd",
    "moby-engine", "moby-runc", "runc",
)  # fmt: skip
"""Container runtimes and etcd. Their repositories also offer major versions, which need a migration."""
PROTECTED = (*_USER_MANAGED, "kubelet", "kubeadm", "kubectl", "kubernetes-cni", "cri-tools")
"""Packages that are never updated, even if nobody has put them on hold."""
_UNPROTECTED = "--- without protection ---"
"""Separates the list of updates from a second one that includes the protected packages."""
REBOOT_REQUEST = "/run/kubeboot-reboot-required"
"""kubeboot's own reason for a reboot. Its absence afterwards proves that the machine has booted."""
_LOCK = "/run/kubeboot-packages.lock"
"""Held until the package manager and the search for replaced files have ended, also if kubeboot is killed."""

_START = f"""\
end=$(($(date +%s) + $1)) program=$2 protected=$3
shift 3
{packages.PREAMBLE}\
export LC_ALL=C
work=$(mktemp -d /var/tmp/kubeboot-packages.XXXXXX) || exit
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
fail() {{ printf '%s\\n' "$output" | tail -n 15 >&2; exit 1; }}
"""
"""SECONDS PROGRAM PROTECTED PACKAGE...: the beginning of every script below."""

_APT = """\
printf 'Package: %s\\nPin: version *\\nPin-Priority: -1\\n\\n' "$protected" >"$work/preferences"
eval "$(apt-config shell preferences Dir::Etc::Preferences/f lists Dir::State::Lists/d)"
cat "$preferences" >>"$work/preferences" 2>/dev/null
set -- apt-get -o "Dir::Etc::Preferences=$work/preferences"
"""
_APT_LIST = """\
cp -a "${lists:?}" "$work/lists" 2>/dev/null || mkdir "$work/lists"
set -- "$@" -o "Dir::State::Lists=$work/lists" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=
unlocked "$@" update
if printf '%s\\n' "$output" | grep -E '^(E: |W: Failed to fetch)'; then
    printf '%s\\n' "$output" | grep -Eq '^(Hit:|Get:.* \\[)' || fail
fi
unlocked "$@" --simulate --with-new-pkgs upgrade || fail
"""
"""Refreshes a copy of the package lists. apt-get's exit status is 0 even if no repository responds."""
_APT_UPGRADE = """\
export UCF_FORCE_CONFFOLD=1
unlocked dpkg --force-confdef --force-confold --configure --pending
unlocked "$@" update
unlocked "$@" --yes --with-new-pkgs -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \\
    upgrade || fail
"""
"""dpkg first completes what a power loss has interrupted. A new kernel is a new package."""
_DNF = """set -- "$program" --assumeyes "--exclude=$(echo "$protected" | tr ' ' ,)"\n"""
_DNF_LIST = """\
unlocked "$@" clean expire-cache
unlocked "$@" --quiet check-update || [ "$status" = 100 ] || fail
"""
_ZYPPER_LIST = """\
unlocked zypper --non-interactive refresh || fail
unlocked zypper --non-interactive --xmlout update --auto-agree-with-licenses --dry-run || fail
"""
"""Unlike list-updates, the solver leaves out locked packages."""
_ZYPPER_UPGRADE = """\
[ $# = 0 ] || unlocked zypper --non-interactive update --auto-agree-with-licenses "$@" ||
    [ "$status" = 102 ] || [ "$status" = 103 ] || fail
"""
"""zypper cannot exclude packages, so it gets their names. 102 and 103 are successes that need a restart."""

_FIND_REPLACED = f"""\
SYSTEMD_OFFLINE=0 systemctl daemon-reload
for maps in $(grep -lsE ' /(usr/)?(s?bin|lib[^/]*)/.* \\(deleted\\)$' /proc/[0-9]*/maps); do
    if grep -qs ':/system.slice/.*\\.service$' "${{maps%maps}}cgroup"; then
        echo "services still use replaced files" >{REBOOT_REQUEST}
        break
    fi
done
"""
"""Packages restart no service, so only a reboot makes services use their updates."""


@dataclasses.dataclass(frozen=True)
class _Scripts:
    """`name` finds the packages in the output of `list`, and of `list_all`, which protects none."""

    list: str
    name: str
    upgrade: str
    list_all: str = ""


_SCRIPTS: Mapping[Family, _Scripts] = {
    "debian": _Scripts(
        _APT + _APT_LIST,
        r"^(?:Inst|Conf) (\S+)",
        _APT + _APT_UPGRADE,
        'unlocked "$@" -o "Dir::Etc::Preferences=$preferences" --simulate --with-new-pkgs upgrade',
    ),
    "rhel": _Scripts(
        _DNF + _DNF_LIST,
        r"^(\S+)\.\w+\s+\S+-\S+\s+\S+ *$",
        f'{_DNF}unlocked "$@" upgrade || fail\n',
        'unlocked "$program" --assumeyes --quiet check-update',
    ),
    "suse": _Scripts(_ZYPPER_LIST, r'<solvable type="package" name="([^"]+)"', _ZYPPER_UPGRADE),
}


def _argv(name: str, script: str, manager: PackageManager, *names: str) -> tuple[str, ...]:
    return sh(name, _START + script, str(packages.LOCK_SECONDS), manager.program, " ".join(PROTECTED), *names)


def list_updates(manager: PackageManager, proxy: Mapping[str, str]) -> Query[PackageUpdates]:
    """Query the packages that `upgrade` would install, according to the current repositories."""
    scripts = _SCRIPTS[manager.family]

    def parse(out: bytes) -> PackageUpdates:
        text, _, unprotected = out.decode(errors="replace").partition(_UNPROTECTED)
        withheld = set(re.findall(scripts.name, unprotected, re.MULTILINE)).intersection(_USER_MANAGED)
        names = set(re.findall(scripts.name, text, re.MULTILINE)).difference(PROTECTED)
        problem = re.search(r"^(?:E: |W: (?=Failed to fetch))(.*)", text, re.MULTILINE)
        return PackageUpdates(tuple(sorted(names)), problem[1] if problem else "", tuple(sorted(withheld)))

    show = "printf '%s\\n' \"$output\""
    script = f"{scripts.list}{show} '{_UNPROTECTED}'\n{scripts.list_all}\n{show}"
    argv = _argv("list updates", script, manager)
    return Query(argv, parse, stdin=packages.proxy_input(proxy), deadline=packages.LOCK_SECONDS + 600.0)


def upgrade(manager: PackageManager, names: Iterable[str]) -> Command:
    """Install the updates that `list_updates` has named; `packages.proxy_input` is its input."""
    argv = _argv("upgrade packages", _SCRIPTS[manager.family].upgrade + _FIND_REPLACED, manager, *names)
    return Command(("flock", "--close", _LOCK, *argv), deadline=packages.LOCK_SECONDS + 3600.0)


def reboot_reasons(root: str = "") -> Query[tuple[str, ...]]:
    """Query why the machine needs a reboot."""
    from kubeboot import render  # jinja2 is slow to import, and most commands on a host need no template

    script = render.read("os/reboot-reasons.sh") + 'reboot_reasons "$1"'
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
