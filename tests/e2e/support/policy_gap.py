"""A connection that the shop's server opens while its Node has no policy agent, and the gate is open."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator

from kubeboot.components.network import network_policies, policy_gate
from tests.e2e.support import shop
from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.knocking import start_in
from tests.e2e.support.kube import kubectl
from tests.e2e.support.workloads import await_pods

UNIT, RESULT = "policy-gap", "/run/policy-gap"
CLIENT = f"""
import pathlib, signal, socket, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
result = pathlib.Path("{RESULT}")
connection = socket.create_connection((sys.argv[1], 6000), timeout=3)
result.write_text("open")
signal.sigwait([signal.SIGUSR1])
connection.send(b"reply")
try:
    result.write_bytes(connection.recv(5))
except TimeoutError:
    result.write_text("silence")
"""


@contextlib.contextmanager
def connection(cp: Machine, worker: Machine) -> Iterator[Callable[[], bool]]:
    """Connect during a restart of the agent. Yield a function that tests the connection once."""

    def result() -> str:
        return worker.run("cat", RESULT, check=False).out

    def enforces() -> bool:
        return network_policies.NAME in worker.run("nft", "list", "tables").out

    def gets_reply() -> bool:
        worker.run("systemctl", "kill", "--signal=USR1", UNIT)
        eventually("the client's result", 10, lambda: result() in ("reply", "silence"))
        return result() == "reply"

    start_in(cp, cp, "guest", UNIT, "socat", "TCP-LISTEN:6000,reuseaddr,fork", "PIPE")
    worker.run("systemctl", "stop", "kubelet")
    worker.run("pkill", "-x", network_policies.PROGRAM)
    eventually("the agent to remove its rules", 10, lambda: not enforces())
    worker.run(policy_gate.PLUGIN, "remove")
    start_in(cp, worker, "server", UNIT, "python3", "-c", CLIENT, shop.address(cp, "guest"))
    eventually("the connection", 10, lambda: result() == "open")
    # A new pod spares later stages the kubelet's restart backoff.
    agent = ("-n", "kube-system", "-l", network_policies.LABELS, "--field-selector=spec.nodeName=worker-1")
    kubectl(cp, "delete", "pods", "--force", *agent)
    worker.run("systemctl", "start", "kubelet")
    eventually("the agent's rules", 60, enforces)
    await_pods(cp, *agent)
    yield gets_reply
    worker.run("rm", RESULT)
    cp.run("systemctl", "stop", UNIT)
