"""The commands that install packages non-interactively, and that list their files."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from kubeboot.host import sshd
from kubeboot.host.command import Command, Query
from kubeboot.host.commands import ABSENT_STATUS, sh
from kubeboot.host.distributions import PackageManager
from kubeboot.host.model import PackagedFile

LOCK_SECONDS = 600
"""How long to wait for another program's lock, such as that of unattended-upgrades after the first boot."""

PROBLEM = (
    "^(E: |W: Failed to fetch|dpkg: error|Error[: ]|Failed to|No match for|No provider of| ?Problem"
    "|.*Skipping repository|.*scriptlet failed|.*management is locked|.* : (Pre)?Depends: )"
)
"""The lines in which apt, dnf and zypper say what went wrong, for both grep and Python."""

PROXY_ENVIRONMENT = """\
export http_proxy="${http_proxy:-$HTTP_PROXY}" https_proxy="${https_proxy:-$HTTPS_PROXY}"
export no_proxy="${no_proxy:-$NO_PROXY}"
if [ "$http_proxy$https_proxy" ]; then cat >/dev/null; fi
while IFS= read -r variable; do export "$variable"; done
for name in http_proxy https_proxy no_proxy; do eval "[ \\"\\$$name\\" ]" || unset "$name"; done
"""
"""Reads `proxy_input`, unless the machine has a proxy of its own."""
_ENVIRONMENT = (
    PROXY_ENVIRONMENT
    + """\
export DEBIAN_FRONTEND=noninteractive APT_LISTCHANGES_FRONTEND=none NEEDRESTART_SUSPEND=1 SYSTEMD_OFFLINE=1
export LC_ALL=C
unlocked() { # COMMAND...: run it, and again while another program holds the lock
    while :; do
        output=$("$@" 2>&1 </dev/null) && return
        status=$?
        case $output in
            *"Could not get lock"* | *"management is locked"* | *"transaction lock"* | *"lock was locked"*) ;;
            *) return "$status" ;;
        esac
        [ "$(date +%s)" -lt "$end" ] || return "$status"
        sleep 1
    done
}
"""
)
"""The environment of a package manager, and a function that waits for its lock until the time `$end`."""
_RESULTS = rf"""
printed() {{ printf '%s\n' "$output" | grep -Eq "$1"; }}
accepted() {{ # COMMAND...: like unlocked, with zypper's other statuses of success
    unlocked "$@" && return
    case $status in 102 | 103 | 106) ! printed 'scriptlet failed' ;; *) false ;; esac
}}
fail() {{
    printf '%s\n' "$output" | head -n -15 | grep -E -A 2 --no-group-separator '{PROBLEM}' | head -n 5 >&2
    printf '%s\n' "$output" | tail -n 15 >&2
    exit 1
}}
"""
"""102 and 103 ask for a restart. 106 means a skipped repository, and hides the 107 of a failed script.

In a long transaction, the cause of a failure is far from the end of the output.
"""
PREAMBLE = _ENVIRONMENT + _RESULTS + sshd.FUNCTIONS

_INSTALL = (
    PREAMBLE
    + """\
end=$(($(date +%s) + $1)) count=$2
shift 2
refresh= at=1
while [ "$at" -le "$count" ]; do refresh="$refresh \\"\\${$at}\\"" at=$((at + 1)); done
eval "unlocked $refresh"
refreshed=$output
shift "$count"
remember_sshd
accepted "$@"
result=$?
keep_sshd_usable || fail
[ "$result" = 0 ] && exit
output=$(printf '%s\\n' "$refreshed" "$output")
fail
"""
)
"""SECONDS COUNT REFRESH... INSTALL...: refresh the package lists with COUNT words, then install.

* A failed refresh is no error yet: one broken repository must not hide the others.
* The proxy comes on stdin, because its URL may have a password. One in the environment takes precedence.
* With SYSTEMD_OFFLINE systemctl starts and restarts nothing: nftables.service would flush all rules.
* The output is collected here, so that the package manager finishes if kubeboot is killed.
* It does not wait for cloud-init itself, which may be what runs kubeboot.
"""


def install(manager: PackageManager, names: Iterable[str], lock_seconds: int = LOCK_SECONDS) -> Command:
    """Install packages; `proxy_input` is its input."""
    refresh = (manager.program, *manager.refresh_arguments)
    words = (*refresh, manager.program, *manager.install_arguments, *names)
    argv = sh("install packages", _INSTALL, str(lock_seconds), str(len(refresh)), *words)
    return Command(argv, deadline=lock_seconds + 1200.0)


def proxy_input(variables: Mapping[str, str]) -> bytes:
    """Proxy variables as lines, with names in lower case: apt and curl read only those."""
    return "".join(f"{name.lower()}={value}\n" for name, value in variables.items()).encode()


_IS_INSTALLED = f"""\
format='${{db:Status-Status}} , ${{Package}}, ${{Package}}:${{Architecture}}, ${{Provides}},\\n'
dpkg-query --show --showformat "$format" 2>/dev/null | grep -E '^(installed|triggers)' |
    sed 's/ ([^)]*)//g' | grep -Fq -e ", $1," && exit
[ -d /var/lib/rpm ] && {{ rpm --query -- "$1" || rpm --query --whatprovides -- "$1"; }} >/dev/null 2>&1 ||
    exit {ABSENT_STATUS}
"""
"""NAME: a package manager also accepts a name that another package provides."""


def is_installed(name: str) -> Query[bool]:
    """Query whether dpkg or rpm has installed a package."""
    argv = sh("package", _IS_INSTALLED, name)
    return Query(argv, lambda out: True, if_absent=(False,), absent_statuses=(ABSENT_STATUS,))


_LIST_FILES = """\
export LC_ALL=C
patterns=$(printf ': %s/\\n' "$@")
report() { # VERIFIER: reads lines "PACKAGE, PACKAGE: PATH"
    owned=$(sed -e '/diversion .*: /d' -e 's|$|/|' | grep -F -e "$patterns") || return 0
    printf '%s\\n' "$owned" | sed 's/^/owned /'
    "$1" --verify $(printf '%s\\n' "$owned" | sed 's/[,:] .*//' | sort -u) 2>/dev/null
}
dpkg-query --search '/*' 2>/dev/null | report dpkg
[ ! -d /var/lib/rpm ] ||
    rpm --query --all --queryformat '[%{=NAME}: %{FILENAMES}\\n]' 2>/dev/null | report rpm
exit 0
"""
"""PATH...: both verifiers print a line for each changed file, with a 5 in column 3 if its digest differs."""
_OWNED = re.compile(r"^owned ([^\s,:]+).*?: (/.*)/$", re.MULTILINE)
_MODIFIED = re.compile(r"^(?:missing|\S\S5\S+) [^/\n]*(/.*)$", re.MULTILINE)


def list_files(paths: Iterable[str]) -> Query[tuple[PackagedFile, ...]]:
    """Query the files that dpkg or rpm has installed at or below these paths."""
    return Query(sh("packaged files", _LIST_FILES, *paths), _parse_files, deadline=300.0)


def _parse_files(out: bytes) -> tuple[PackagedFile, ...]:
    text = out.decode(errors="replace")
    modified = set(_MODIFIED.findall(text))
    return tuple(PackagedFile(path, package, path in modified) for package, path in _OWNED.findall(text))
