"""Scripts that change nothing. Status 44 means "does not exist"."""

from kubeboot.host import transfer

_UNLESS_GONE = """{ status=$?; [ -e "$1" ] || exit 44; exit $status; }"""
"""After a read that failed: others remove files at any time, as the kubelet does with logs."""

READ = f"""\
[ -e "$1" ] && [ ! -d "$1" ] || exit 44
cat -- "$1" || {_UNLESS_GONE}
"""

READ_END = f"""\
[ -e "$1" ] && [ ! -d "$1" ] || exit 44
tail -c "$2" -- "$1" || {_UNLESS_GONE}
"""

READ_PART = f"""\
[ -e "$1" ] && [ ! -d "$1" ] || exit 44
dd if="$1" iflag=skip_bytes,count_bytes skip="$2" count="$3" bs=64K status=none || {_UNLESS_GONE}
"""

STAT = f"""\
[ -e "$1" ] || [ -L "$1" ] || exit 44
stat -c '%f %u %g %s' -- "$1" || {_UNLESS_GONE}
if [ -L "$1" ]; then readlink -n -- "$1"; fi
"""

STAT_MANY = """\
stat -c '%f %u %g %s %n' -- "$@" 2>/dev/null
for path; do
    if [ -L "$path" ]; then printf 'LINK %s\\n%s\\n' "$path" "$(readlink -- "$path")"; fi
done
exit 0
"""

READ_MANY = """\
separator=$1
shift
count=$#
for path; do
    [ -e "$path" ] && [ ! -d "$path" ] || continue
    printf '%s\\0' "$path"
    set -- "$@" "$path" /proc/self/environ
done
shift "$count"
exec env -i "$separator" "$(command -v cat)" -- /proc/self/environ "$@"
"""
"""NAME=VALUE PATH...: the paths that are files, and then their bytes between separators.

Sizes cannot delimit them: logs grow, and /proc and /sys report wrong ones. The separator is the environment
of `cat`, so that one process reads all files without a temporary one.
"""

FIND = """\
existing= links=$2
for path in $1; do
    [ ! -d "$path" ] || existing="$existing $path"
done
shift 2
[ -z "$existing" ] || exec find "$links" $existing -mindepth 1 -maxdepth 1 "$@"
"""
"""'DIRECTORY...' -H|-L EXPRESSION...: apply the expression to the entries of the directories that exist."""

STATE_FUNCTION = f"""\
state() {{ # PATH...
    stat -c "{transfer.STAT_FORMAT}" -- "$@"
}}
"""
"""The state by which noted checksums recognise a file."""

SUMS = (
    STATE_FUNCTION
    + """\
notes=$1
shift
[ -r "$notes" ] || notes=/dev/null
sums() { # as sha256sum, which is not run for files that have not changed since their sums were noted
    state "$@" 2>/dev/null | while IFS= read -r now; do
        sum=
        while IFS= read -r line; do
            [ "${line#* }" != "$now" ] || sum=${line%% *}
        done <"$notes"
        changed=${now#* * * }
        case ${changed%% *} in *.*[1-9]*) ;; *) sum= ;; esac # whole seconds hide a change within a second
        path=${now#* * * * }
        [ "$sum" ] || { sum=$(sha256sum 2>/dev/null <"$path") && sum=${sum%% *}; } || continue
        printf '%s  %s\\n' "$sum" "$path"
    done
}
"""
)

SHA256 = f"""\
{SUMS}[ -e "$1" ] && [ ! -d "$1" ] || exit 44
found=$(sums "$1") && [ "$found" ] || exec sha256sum <"$1"
echo "$found"
"""
"""NOTES PATH: a file's checksum."""

SHA256_MANY = f"""\
{SUMS}sums "$@"
exit 0
"""
"""NOTES PATH...: the checksums of those that are files."""

LISTDIR = """\
[ -d "$1" ] && cd -- "$1" || exit 44
for name in * .[!.]* ..?*; do
    if [ -e "$name" ] || [ -L "$name" ]; then printf '%s\\0' "$name"; fi
done
"""

REAL_PATH = """\
exec readlink -f -- "$1"
"""

FREE = """\
path=$1
while [ ! -e "$path" ]; do path=$(dirname -- "$path"); done
exec stat -f -c '%a %S' -- "$path"
"""

UNIT = """\
shown=$(systemctl show --property="$1" -- "$2") || exit
printf '%s\\nENVIRON\\n' "$shown"
pid=${shown#*MainPID=}
pid=${pid%%[!0-9]*}
[ "${pid:-0}" -eq 0 ] || cat "/proc/$pid/environ" 2>/dev/null
exit 0
"""

UNIT_MANY = """\
separator=$1 properties=$2
shift 2
shown=$(systemctl show --property="$properties" -- "$@") || exit
printf '%s\\n' "$@" "$separator" "$shown"
printf '%s\\n' "$shown" | while IFS='=' read -r key pid; do
    [ "$key" = MainPID ] && [ "$pid" != 0 ] || continue
    printf '%s\\nMainPID=%s\\n' "$separator" "$pid"
    cat "/proc/$pid/environ" 2>/dev/null
done
exit 0
"""
"""SEPARATOR PROPERTIES UNIT...: the names, their properties, and the environment of each main process."""

MODULE = """\
[ -e "/sys/module/$1" ] || { [ "$2" ] && [ -e "$2" ]; } ||
    grep -q "$3" "/lib/modules/$(uname -r)/modules.builtin" 2>/dev/null || exit 44
"""

LISTENERS = """\
for name in tcp tcp6 udp udp6; do
    echo "NET $name"
    cat "/proc/net/$name" 2>/dev/null
done
echo "OWNERS"
ls -l /proc/[0-9]*/fd 2>/dev/null | grep -e '^/proc/' -e 'socket:'
echo "NAMES"
for folder in /proc/[0-9]*; do
    { IFS= read -r name <"$folder/comm"; } 2>/dev/null && printf '%s %s\\n' "${folder#/proc/}" "$name"
done
exit 0
"""

PROCESSES = """\
cd /proc || exit
grep -azHs '' -- [0-9]*/comm [0-9]*/cgroup [0-9]*/cmdline
[ $? -le 2 ] # a process may have ended meanwhile
"""
