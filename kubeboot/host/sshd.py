"""Keeps a machine's SSH server usable when packages change.

The listener starts the executable on disk for each connection, and a newer one may refuse an older listener's
options. sshd therefore cannot wait for a reboot like other services. A restart keeps open connections.
"""

from __future__ import annotations

from kubeboot.host.command import Query
from kubeboot.host.commands import sh

FAILURE = "Error: sshd may refuse new connections"
FUNCTIONS = rf"""
find_sshd() {{
    for sshd_unit in ssh.service sshd.service; do
        sshd_pid=$(SYSTEMD_OFFLINE=0 systemctl show --property MainPID --value "$sshd_unit" 2>/dev/null)
        sshd_file=$(readlink "/proc/${{sshd_pid:-0}}/exe")
        case $sshd_file in */sshd*) return ;; esac
    done
    return 1
}}
test_sshd() {{
    sshd_config=$(tr '\0' ' ' <"/proc/$sshd_pid/cmdline" | sed -n 's/.* -f *\([^ ]*\).*/\1/p')
    sshd_output=$("${{sshd_file%/*}}/sshd" -t ${{sshd_config:+-f "$sshd_config"}} 2>&1 </dev/null)
}}
restart_sshd() {{
    sshd_output=$(export SYSTEMD_OFFLINE=0; systemctl daemon-reload 2>&1; systemctl restart "$sshd_unit" 2>&1)
}}
remember_sshd() {{ sshd_was_valid=$(find_sshd && test_sshd && echo yes); }}
keep_sshd_usable() {{
    find_sshd || return 0
    case $sshd_file in
        *" (deleted)") test_sshd && restart_sshd ;;
        *) [ ! "$sshd_was_valid" ] || test_sshd ;;
    esac && return
    output=$(printf '%s\n{FAILURE}: ' "$output"; printf %s "$sshd_output" | tr -s '\r\n' ' ')
    return 1
}}
"""
"""Call `remember_sshd` before packages change, and `keep_sshd_usable` afterwards, also after a failure.

The latter adds its error to `$output`. An updated library can also break an sshd that was not replaced.
"""


def find_problem() -> Query[str]:
    """Query why the running SSH server could not start again. The result is empty if it could."""
    script = FUNCTIONS + '! find_sshd || test_sshd || echo "${sshd_output:-sshd -t failed}"'
    return Query(sh("test sshd", script), lambda out: " ".join(out.decode(errors="replace").split()))
