"""Shell functions that keep other users from blocking kubeboot: whoever can open a file can lock it.

A lock file therefore has mode 0600. One that others can read is replaced, because `chmod` would not close
the descriptors that they already have.
"""

from __future__ import annotations

_IS_PUBLIC = """\
is_public() { # PATH
  case $(stat -L -c %a -- "$1" 2>/dev/null) in '' | *00) return 1 ;; esac
}
"""

IS_HELD = f"""{_IS_PUBLIC}\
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

REPLACE_PUBLIC = f"""{_IS_PUBLIC}\
(
  umask 077
  for _ in $(seq 100); do
    [ -f "$1" ] && is_public "$1" && exec 8>>"$1.new" || exit 0
    if flock -n 8 && [ "$1.new" -ef /proc/self/fd/8 ]; then
      if is_public "$1"; then exec mv -f -- "$1.new" "$1"; fi
      exec rm -f -- "$1.new"
    fi
    exec 8>&- && sleep 0.1
  done
)
"""
"""PATH: replace a lock file that others can read. The new file is locked first, so only one run does so."""

RUN_LOCKED = f'{REPLACE_PUBLIC}(umask 077 && : >>"$1") && exec flock --close "$@"\n'
"""PATH COMMAND...: wait for the lock, and run the command, whose children do not inherit it."""
