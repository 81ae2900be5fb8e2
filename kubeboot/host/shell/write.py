"""Scripts that change a machine."""

from kubeboot.host import selinux
from kubeboot.host.shell.read import STATE_FUNCTION, SUMS

_FOLDER = f"""\
{selinux.FUNCTIONS}umask 022
folder=${{1%/*}}/
make_folder "$folder" || exit
"""

_SENT = """\
sent() { # FILE SHA256 PATH [LARGE]: openssl, if it is installed, takes a fifth of the time
    [ -z "$4" ] || {
        sum=$(openssl dgst -sha256 -r <"$1" 2>/dev/null) && [ "${sum%% *}" = "$2" ] && return
    }
    sum=$(sha256sum <"$1") || return
    [ "${sum%% *}" = "$2" ] || { echo "$3: the received bytes do not have the sha256 $2" >&2; return 1; }
}
"""

_TEMPORARY = """\
umask 077
temporary=0000000$$
temporary=$folder.${1##*/}.kubeboot-${temporary#"${temporary%????????}"}
[ ! -e "$temporary" ] && [ ! -L "$temporary" ] || rm -f -- "$temporary" || exit
"""
"""PATH: a path beside it that only this process uses; an existing file there is left from a killed
process."""

_CLEANUP = """\
trap 'rm -f -- "$temporary"' EXIT
trap 'exit 1' HUP INT TERM
"""

_INPUT = f"""\
{_SENT}{_TEMPORARY}{_CLEANUP}set -C
: >"$temporary" || exit
set +C
"""
"""PATH: an empty temporary file that is removed with the script's end."""

_PLACE = (
    STATE_FUNCTION
    + """\
place() { # FILE PATH MODE
    chmod -- "$3" "$1" && sync -- "$1" && mv -fT -- "$1" "$2" && label "$2" && sync -- "${2%/*}/"
}
note() { # SHA256 PATH NOTES: where there are notes
    [ -d "${3%/*}" ] || return 0
    printf '%s %s\\n' "$1" "$(state "$2")" >>"$3"
}
"""
)

_SWAP = """\
swap() { # PATH: replace it, and rename another link to the old file: so those learn of it who watch it
    old=${temporary%????????}old${temporary#"${temporary%?????}"}
    rm -f -- "$old" && ln -- "$1" "$old" 2>/dev/null
    mv -fT -- "$temporary" "$1" || { rm -f -- "$old"; return 1; }
    [ ! -e "$old" ] || { mv -fT -- "$old" "$temporary" && rm -f -- "$temporary"; }
}
"""

REPLACE = f"""\
{_PLACE}{_SWAP}{_FOLDER}{_INPUT}[ -z "$4" ] || chown -- "$4" "$temporary" || exit
chmod -- "$3" "$temporary" && dd of="$temporary" bs=1M conv=notrunc,fsync status=none || exit
sent "$temporary" "$2" "$1" "$5" && swap "$1" || exit
trap - EXIT
label "$1" && sync -- "$folder" && note "$2" "$1" "$5"
"""
"""PATH SHA256 MODE OWNER NOTES: write stdin to a file and note its checksum. A lost connection leaves
nothing, because the checksum does not match."""

PART = """\
if [ -f "$1" ] && flock -n "$1" true; then exec stat -c %s -- "$1"; fi
echo 0
"""
"""PART: how many bytes of an upload have arrived; 0 if another process still writes to it."""

RECEIVE = (
    _FOLDER
    + """\
umask 077
for old in "$folder.${1##*/}.kubeboot-part-"*; do
    { [ "$old" = "$2" ] && [ "$3" -gt 0 ]; } || rm -f -- "$old" || exit
done
exec 9>>"$2" && flock -n 9 && truncate -s "$3" -- "/proc/$$/fd/9" && exec cat >&9
"""
)
"""PATH PART OFFSET: append stdin to PART at this offset. An earlier connection may have delivered more bytes
late; a lost connection looks like the end of the input."""

COMMIT = f"""\
{selinux.FUNCTIONS}{_SENT}{_PLACE}
[ "$(stat -c %s -- "$4")" = "$5" ] || {{ echo "$1: not all of its $5 bytes have arrived" >&2; exit 1; }}
[ -z "$6" ] || sent "$4" "$2" "$1" large || exit
place "$4" "$1" "$3" && note "$2" "$1" "$7"
"""
"""PATH SHA256 MODE PART SIZE READ NOTES: turn PART into the file and note its checksum. With READ the
checksum is verified, for bytes that arrived by several connections."""

APPEND = f"""\
{_FOLDER}{_INPUT}cat >"$temporary" && sent "$temporary" "$2" "$1" || exit
[ -e "$1" ] || {{ : >>"$1" && chmod -- "$3" "$1" && label "$1" && sync -- "$folder"; }} || exit
size=$(stat -L -c %s -- "$1") || exit
dd if="$temporary" of="$1" bs=1M oflag=append conv=notrunc,fsync status=none || {{
    truncate -s "$size" -- "$1"
    exit 1
}}
"""

MKDIR = f"""\
{selinux.FUNCTIONS}umask 022
if [ -d "$1" ]; then label "$1"; else make_folder "$1/"; fi && chmod -- "$2" "$1" && sync -- "${{1%/*}}/"
"""

SYMLINK = f"""\
{_FOLDER}{_TEMPORARY}ln -s -- "$2" "$temporary" || exit
mv -fT -- "$temporary" "$1" && label "$1" && sync -- "$folder" || {{ rm -f -- "$temporary"; exit 1; }}
"""

CHMOD = """\
[ ! -L "$1" ] || { echo "$1: too many levels of symbolic links" >&2; exit 1; }
chown -- "$3" "$1" && chmod -- "$2" "$1"
"""

REMOVE = """\
[ -e "$1" ] || [ -L "$1" ] || exit 0
if [ -d "$1" ] && [ ! -L "$1" ]; then rmdir -- "$1"; else rm -f -- "$1"; fi && sync -- "${1%/*}/"
"""

REMOVE_TREE = """\
holds() { # ENTRY POINT...: a mount point is at or below the entry
    entry=$1
    shift
    for point; do case $point in "$entry" | "$entry"/*) return 0 ;; esac; done
    return 1
}
clear() { # ENTRY POINT...
    [ -e "$1" ] || [ -L "$1" ] || return 0
    holds "$@" || { rm -rf -- "$1"; return; }
    top=$1
    shift
    for point; do [ "$point" != "$top" ] || return 0; done
    for below in "$top"/* "$top"/.[!.]* "$top"/..?*; do (clear "$below" "$@") || exit; done
}
clear "$@"
"""

RENAME = f"""\
{selinux.FUNCTIONS}[ -e "$1" ] || [ ! -e "$2" ] || exit 0
mv -T -- "$1" "$2" && label "$2" && sync -- "${{1%/*}}/" "${{2%/*}}/"
"""

COPY_FILE = f"""\
{SUMS}{_PLACE}{_FOLDER}{_TEMPORARY}{_CLEANUP}found=$(sums "$2")
[ "${{found%% *}}" = "$3" ] || {{ echo "$2 does not have the sha256 $3" >&2; exit 1; }}
cp --reflink=auto -T -- "$2" "$temporary" && place "$temporary" "$1" "$4" || exit
trap - EXIT
note "$3" "$1" "$notes"
"""
"""NOTES PATH FROM SHA256 MODE: copy a file to PATH, and note its checksum."""

COPY_TREE = f"""\
{selinux.FUNCTIONS}cp -a --reflink=auto -T -- "$1" "$2" && label "$2" && sync -f -- "$2"
"""

REMOVE_CGROUP = """
[ ! -d "$1" ] || find "$1" -depth -type d -exec rmdir {} ';'
"""

SET_SYSCTL = """\
[ -e "$1" ] || { echo "there is no sysctl $3" >&2; exit 1; }
printf '%s\\n' "$2" >"$1"
"""
"""Without the line break, an empty value would not be written at all."""

KILL = """\
kill "-$2" "$1" 2>/dev/null || [ ! -e "/proc/$1" ] || { echo "process $1 cannot be signalled" >&2; exit 1; }
"""
