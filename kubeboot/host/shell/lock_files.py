"""Shell functions that keep other users from blocking kubeboot: whoever can open a file can lock it.

A lock file therefore has mode 0600. Versions before 1.4 used 0644, and `chmod` would not close the
descriptors that others already have, so such a file is replaced unless such a version still holds it.
"""

from __future__ import annotations

IS_HELD = """\
is_public() { # PATH
  case $(stat -L -c %a -- "$1" 2>/dev/null) in '' | *00) return 1 ;; esac
}
# Succeeds if PATH is locked. Anyone can lock a public file, so a process of this user must have it open.
is_held() ( # PATH
  [ -e "$1" ] && ! flock -n "$1" true || exit 1
  is_public "$1" && cd /proc || exit 0
  for process in [0-9]*; do
    if [ ! -O "$process" ] || [ -u "$process/exe" ]; then continue; fi
    for descriptor in "$process"/fd/*; do
      # shellcheck disable=SC3013 # dash, bash and BusyBox have -ef
      [ ! "$descriptor" -ef "$1" ] || exit 0
    done
  done
  exit 1
)
"""
"""The path must be absolute. A setuid program is left out, because it has the descriptors of its caller."""

MAKE_PRIVATE = (
    IS_HELD
    + """\
make_private() ( # PATH
  umask 077
  for _ in $(seq 100); do
    [ -f "$1" ] && is_public "$1" && exec 8>>"$1.new" || exit 0
    if flock -n 8 && [ "$1.new" -ef /proc/self/fd/8 ]; then
      if is_public "$1" && exec 7<"$1" && { flock -n 7 || { exec 7<&- && ! is_held "$1"; }; }; then
        exec mv -f -- "$1.new" "$1"
      fi
      exec rm -f -- "$1.new"
    fi
    exec 8>&- && sleep 0.1
  done
)
"""
)
"""The new file is locked first, so that only one of several runs replaces the old one."""

REPLACE_PUBLIC = f'{MAKE_PRIVATE}make_private "$1"\n'
"""PATH: replace the lock file of version 1.3 or older."""

RUN_LOCKED = f'{REPLACE_PUBLIC}(umask 077 && : >>"$1") && exec flock --close "$@"\n'
"""PATH COMMAND...: wait for the lock, and run the command, whose children do not inherit it."""
