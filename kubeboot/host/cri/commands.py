"""Commands for operations that the CRI does not provide."""

from __future__ import annotations

from kubeboot.host.command import Command, Query
from kubeboot.host.commands import sh

ETCD_TOOL = """\
# Runs a statically linked program from the image of the running member.
# shellcheck disable=SC2013,SC3013 # Paths in /proc contain no spaces, and dash, bash and BusyBox support -ef.
etcd_tool() { # DATABASE PROGRAM ARGUMENT...
  # Any pod can name a process etcd, so only the one that has the database open is trusted.
  for comm in $(grep -lx etcd /proc/[0-9]*/comm 2>/dev/null); do
    for descriptor in "${comm%/comm}"/fd/*; do
      [ "$descriptor" -ef "$1" ] || continue
      program=${comm%/comm}/root/usr/local/bin/$2
      shift 2
      "$program" "$@"
      return
    done
  done
  echo "Error: etcd is not running" >&2
  return 1
}
"""
"""A shell function. A container cannot be used instead: the kubelet removes those that it does not know."""


def run_etcd_tool(database: str, argv: tuple[str, ...]) -> Query[str]:
    """Query the output of etcdctl or etcdutl, also if it fails."""
    script = sh("etcd tool", f'{ETCD_TOOL}etcd_tool "$@" 2>&1 || :\n', database, *argv)
    return Query(script, lambda out: out.decode(errors="replace"), deadline=3600.0, is_change=True)


def load_into_docker() -> Command:
    """Reads an archive from stdin. The daemon is named, because root's Docker context may be a remote one."""
    return Command(("docker", "--host", "unix:///var/run/docker.sock", "load", "--quiet"), deadline=3600.0)
