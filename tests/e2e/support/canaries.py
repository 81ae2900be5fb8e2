"""Search for leaks of a cluster's private keys in process arguments, logs, journals and /tmp."""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Collection, Iterator
from pathlib import Path

from tests.e2e.support.harness import Lab, Machine, repeatedly

KEYS = """
for file in /etc/kubernetes/pki/*.key /etc/kubernetes/pki/etcd/*.key /var/lib/kubelet/pki/*.pem; do
  [ ! -e "$file" ] || sed -n '/PRIVATE KEY/,$p' "$file" | sed -n 2p
done
"""
CREDENTIALS = r"""
cat /etc/kubernetes/pki/*.key /etc/kubernetes/pki/etcd/*.key /var/lib/kubelet/pki/*.pem |
  awk '/BEGIN.*PRIVATE/ {key = 1; next} /END/ {key = 0} key && length > 20'
awk '/client-key-data/ {print $2}' /etc/kubernetes/*.conf
kubectl --kubeconfig /etc/kubernetes/admin.conf --namespace kube-system get secret \
  --output 'go-template={{range .items}}{{index .data "token-secret" | base64decode}}{{"\n"}}{{end}}'
"""
EXPORT = """
mkdir /var/tmp/exported && cd /var/tmp/exported
kubeboot support -o support.tar.gz >&2 && tar -xOzf support.tar.gz | tee support | wc -c
journalctl --no-pager | wc -c
[ ! -e /etc/kubernetes/admin.conf ] ||
  kubectl --kubeconfig /etc/kubernetes/admin.conf get configmaps,events,nodes,pods -A -o yaml >objects
"""
LEFT = """
cat >/root/canaries
journalctl --no-pager --output cat >/root/journal
grep -rlaF -f /root/canaries /var/lib/kubeboot /var/log /tmp /var/tmp /run/kubeboot* /root/journal
rm /root/canaries /root/journal
"""


@contextlib.contextmanager
def watching(*roots: Path) -> Iterator[set[bytes]]:
    """Collect the arguments of all processes during the block, on the machines at `roots` or on this host."""
    seen: set[bytes] = set()

    def look() -> None:
        # A glob would fail if a process exits during the scan.
        for path in (each for root in roots or (Path("/"),) for each in (root / "proc").iterdir()):
            with contextlib.suppress(OSError):
                seen.add((path / "cmdline").read_bytes())

    with repeatedly(look, 0.1):
        yield seen


def keys(lab: Lab) -> set[bytes]:
    """Return one line of each private key, and its base64 encodings at all three alignments."""
    lines = {line for machine in lab.machines for line in machine.run("sh", "-c", KEYS).out.split()}
    return {form for line in lines for form in _forms(line.encode())}


def _forms(line: bytes) -> Iterator[bytes]:
    yield line
    for before in range(3):
        yield base64.b64encode(bytes(before) + line)[4:-4]


def left(machine: Machine, canaries: Collection[bytes]) -> list[str]:
    """Return the files on the machine that contain a canary."""
    return machine.run("sh", "-c", LEFT, stdin=b"\n".join(canaries) + b"\n").out.split()


def leaks(machine: Machine, canaries: Collection[bytes]) -> list[str]:
    """Like `left`, but also search a support file and, on a control plane, the cluster's objects."""
    support_size, journal_size = map(int, machine.run("sh", "-ec", EXPORT).out.split())
    assert support_size > 10_000 and journal_size > 1000
    found = left(machine, canaries)
    machine.run("rm", "-r", "/var/tmp/exported")
    return found


def within(folder: Path, canaries: Collection[bytes]) -> list[Path]:
    """Return the local files that contain a canary. A concurrent run may delete its files meanwhile."""
    found: list[Path] = []
    for path in folder.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            data = path.read_bytes() if path.is_file() else b""
            found += [path] if any(one in data for one in canaries) else []
    return found
