"""A pod that tries to connect ten times a second to each address that the worker's next pods can get."""

from __future__ import annotations

import contextlib
import ipaddress
import json
from collections.abc import Iterator

from tests.e2e.support import shop
from tests.e2e.support.harness import Machine
from tests.e2e.support.kube import get, kubectl

ADDRESSES = 24
CLIENT = """
import json, pathlib, signal, socket, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
reached, attempts = {}, []
while not signal.sigtimedwait([signal.SIGTERM], 0.1):
    for address in sys.argv[2:]:
        attempt = socket.socket()
        attempt.setblocking(False)
        attempt.connect_ex((address, 80))
        attempts.append((time.monotonic(), address, attempt))
    while attempts[0][0] < time.monotonic() - 0.7:  # before the kernel would repeat it
        start, address, attempt = attempts.pop(0)
        with attempt:
            try:
                attempt.getpeername()
                reached.setdefault(address, []).append(start)
            except OSError:
                pass
pathlib.Path(sys.argv[1]).write_text(json.dumps(reached))
"""


@contextlib.contextmanager
def knocking(cp: Machine, node: Machine, pod: str) -> Iterator[dict[str, list[float]]]:
    """Knock from a pod on `node`. After the block, the result has the times of each address's successes."""
    pod_range = kubectl(cp, "get", "node", "worker-1", "-o", "jsonpath={.spec.podCIDR}")
    server = ipaddress.ip_address(shop.address(cp, "server"))
    addresses = [str(server + step) for step in range(ADDRESSES)]
    assert ipaddress.ip_address(addresses[-1]) in ipaddress.ip_network(pod_range)
    unit, result = f"knocking-{pod}", f"/run/knocking-{pod}"
    start_in(cp, node, pod, unit, "python3", "-c", CLIENT, result, *addresses)
    reached: dict[str, list[float]] = {}
    try:
        yield reached
    finally:
        node.run("systemctl", "stop", unit)
    reached.update(json.loads(node.run("cat", result).out))


def start_in(cp: Machine, node: Machine, pod: str, unit: str, *argv: str) -> None:
    """Start a program of the Node in the pod's network namespace."""
    [status] = get(cp, "-n", shop.PLACES[pod][0], f"pod/{pod}")["status"]["containerStatuses"]
    container = status["containerID"].rpartition("/")[2]
    pid = node.run("crictl", "inspect", "-o", "go-template", "--template={{.info.pid}}", container).out
    node.run("systemd-run", "--collect", f"--unit={unit}", "nsenter", "-n", "-t", pid.strip(), *argv)
