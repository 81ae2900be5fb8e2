"""Scripts that run other commands, or run on until their input ends."""

from kubeboot.host.shell import lock_files

BATCH = """\
IFS= read -r mark || exit
while [ $# -gt 0 ]; do
    count=$1
    shift
    command= at=1
    while [ "$at" -le "$count" ]; do
        command="$command \\"\\${$at}\\""
        at=$((at + 1))
    done
    eval "$command" </dev/null 2>/dev/null
    printf '%s%s\\n' "$mark" "$?"
    shift "$count"
done
"""
"""(COUNT WORD...)...: run commands; after each one's output print the mark and its exit status.

The mark comes on stdin: as an argument it would be in the process list, which a command may print.
"""

ROOT_SHELL = """\
IFS= read -r mark || exit
while IFS= read -r size; do
    command=$(head -c "$size")
    case $command in *"#$mark") ;; *) exit 1 ;; esac
    (eval "$command") </dev/null
    printf '%s%s\\n' "$mark" "$?"
    printf '%s\\n' "$mark" >&2
done
"""
"""Run commands that arrive after their sizes. Each ends with a comment that contains the mark, so that a
command that a lost connection has cut off is not run. After a command's output the mark and the exit status
are printed, and the mark on stderr."""

WITH_CONCATENATED_INPUT = """\
count=$1
shift
(
    while [ "$count" -gt 0 ]; do
        if [ "$1" = data ]; then
            printf '%s' "$2" | base64 -d
        elif [ "$1" = take ]; then
            cat -- "$2" && rm -f -- "$2" && { rmdir -- "${2%/*}" 2>/dev/null || :; }
        else
            dd if="$1" iflag=skip_bytes,count_bytes skip="${2%:*}" count="${2#*:}" bs=1M status=none
        fi || exit
        shift 2
        count=$((count - 1))
    done
) | (
    shift "$((2 * count))"
    exec "$@"
)
"""
"""COUNT (data BASE64 | take PATH | PATH OFFSET:SIZE)... COMMAND...

Run a command whose input the machine concatenates. `take` removes the file afterwards.
"""

WITH_FILE_AS_INPUT = """\
part=$1
shift
"$@" <"$part" && rm -f -- "$part"
"""
"""PART COMMAND...: run the command with the file as its input, and remove the file if that succeeds."""

RELAY = """\
command -v bash >/dev/null || exit 44
exec bash -c '
exec 3<>"/dev/tcp/$1/$2" 4<&0 || exit 1
echo open
exec 2>/dev/null
set -m
cat <&3 & out=$!
{ cat <&4 >&3; kill "$out"; } & in=$!
trap "kill -- -$in -$out" EXIT
wait "$out"
' relay "$1" "$2"
"""
"""ADDRESS PORT: print `open`, then connect standard input and output with that address; 44 without bash.
When one direction ends, its process ends the other one by id: `wait -n` misses a process that ended before
the call."""

LOCK = (
    lock_files.REPLACE_PUBLIC
    + """\
umask 022
mkdir -p -- "${1%/*}/" || exit
umask 077
lost() { # the holder is a session of this run whose connection was lost: end it if it still runs
  { read -r who && read -r mark pid; } <"$1" && [ "$mark" = "$3" ] || return
  [ ! "/proc/$pid/fd/9" -ef "$1" ] || kill -9 "$pid"
}
named() { # wait for the description of a new holder
  for turn in 1 2 3 4 5 6 7 8 9 10; do
    [ ! -s "$1" ] || break
    sleep 0.2
  done
}
say() {
  printf '%s\n%s\n' "$1" "$2 $$" >/proc/$$/fd/9
}
while
  exec 9<>"$1" || exit
  flock -n 9 || { lost "$@" && flock -w 10 9; } || { named "$1"; cat <&9; exit 75; }
  say "$2" "$3"
  [ "$(stat -L -c %d:%i /proc/$$/fd/9)" != "$(stat -c %d:%i -- "$1" 2>/dev/null)" ]
do :; done
echo "held"
while words=$(exec 9>&- && exec timeout "$4" sh -c 'IFS= read -r line && printf "%s\n" "$line"'); do
  [ -z "$words" ] || say "$2, $words" "$3"
done
[ ! -e "$1" ] || : >"$1"
"""
)
"""PATH HOLDER MARK SECONDS: hold the lock until stdin ends, which closing the connection causes, or until no
line arrives for so many seconds, because nobody tells a machine of a lost connection. A process with the same
mark takes the lock over. A file that a reset has removed is no longer the lock."""
