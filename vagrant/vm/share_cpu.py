"""Share the CPU of an emulated machine, which is never idle, so that every component of a cluster can start.

A starting API server has priority, because it exits if its hooks take over a minute. The priority ends when
the server is ready; otherwise, image imports and the kubelet's probes would starve. Once the pod network is
up, the kubelet gets a smaller share, because a starved API server is flooded with repeated requests.
BestEffort pods such as kube-proxy get a minimum share, because the kubelet gives them only idle time.
"""

from __future__ import annotations

import contextlib
import os
import signal
import ssl
import time
import urllib.request
from pathlib import Path

POLL = 5
MANIFEST = Path("/etc/kubernetes/manifests/kube-apiserver.yaml")
"""A worker has no such file, and skips the search for an API server, which costs a tenth of its CPU."""
SLICES = ("system.slice", "user.slice")
BEST_EFFORT, BURSTABLE = (f"kubepods.slice/kubepods-{name}.slice" for name in ("besteffort", "burstable"))
LOW_WEIGHT, SMALLER_WEIGHT, DEFAULT_WEIGHT = 15, 30, 100
POD_NETWORK = Path("/sys/class/net/cni0")
CLIENTS = ("kube-controller-manager", "kube-scheduler")
LONGEST_PAUSE = 90
"""Seconds. The liveness probes of the clients would fail after a longer pause."""


def find(*programs: str) -> set[int]:
    names = {f"{program[:15]}\n" for program in programs}  # The kernel truncates a command name.
    found = set()
    for process in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            if process.name.isdigit() and (process / "comm").read_text() in names:
                found.add(int(process.name))
    return found


def is_ready() -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with urllib.request.urlopen("https://127.0.0.1:6443/readyz", timeout=10, context=context):
            return True
    except OSError:
        return False


def set_weight(weight: int, *slices: str) -> None:
    for name in slices:
        with contextlib.suppress(FileNotFoundError):
            Path("/sys/fs/cgroup", name, "cpu.weight").write_text(str(weight))


def restore_pod_weights() -> None:
    set_weight(LOW_WEIGHT, BEST_EFFORT)  # The kubelet resets the weight every minute.
    set_weight(DEFAULT_WEIGHT, BURSTABLE)  # A starting kubelet sets it to 1.


def send(pids: set[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def prioritize(server: set[int]) -> None:
    """Pause the server's clients and slow down the host's services until the server is ready or gone."""
    started, clients = time.monotonic(), find(*CLIENTS)
    send(clients, signal.SIGSTOP)
    while find("kube-apiserver") == server and not is_ready():
        set_weight(LOW_WEIGHT, *SLICES)  # systemd resets the weights whenever it reloads.
        restore_pod_weights()
        if time.monotonic() - started > LONGEST_PAUSE:
            send(clients, signal.SIGCONT)
        time.sleep(POLL)
    send(clients, signal.SIGCONT)
    set_weight(DEFAULT_WEIGHT, *SLICES)
    print(f"The API server had priority for {time.monotonic() - started:.0f} s.", flush=True)


def main() -> None:
    while True:
        if MANIFEST.exists() and (server := find("kube-apiserver")):
            prioritize(server)
            while all(Path(f"/proc/{pid}").exists() for pid in server):  # Cheaper than a search.
                if POD_NETWORK.exists():
                    set_weight(SMALLER_WEIGHT, "system.slice")
                restore_pod_weights()
                time.sleep(POLL)
        restore_pod_weights()
        time.sleep(POLL)


if __name__ == "__main__":
    main()
