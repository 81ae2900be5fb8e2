"""Give the CPU of an emulated machine to a starting API server, which exits if its hooks take over a minute.

The priority ends when the server is ready. Otherwise, image imports and the kubelet's probes would starve.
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
SLICES = ("system.slice", "user.slice")
LOW_WEIGHT, DEFAULT_WEIGHT = 15, 100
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


def set_weight(weight: int) -> None:
    for name in SLICES:
        with contextlib.suppress(FileNotFoundError):
            Path("/sys/fs/cgroup", name, "cpu.weight").write_text(str(weight))


def send(pids: set[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def prioritize(server: set[int]) -> None:
    """Pause the server's clients and slow down the host's services until the server is ready or gone."""
    started, clients = time.monotonic(), find(*CLIENTS)
    send(clients, signal.SIGSTOP)
    while find("kube-apiserver") == server and not is_ready():
        set_weight(LOW_WEIGHT)  # systemd resets the weights whenever it reloads.
        if time.monotonic() - started > LONGEST_PAUSE:
            send(clients, signal.SIGCONT)
        time.sleep(POLL)
    send(clients, signal.SIGCONT)
    set_weight(DEFAULT_WEIGHT)
    print(f"The API server had priority for {time.monotonic() - started:.0f} s.", flush=True)


def main() -> None:
    while True:
        if server := find("kube-apiserver"):
            prioritize(server)
            while all(Path(f"/proc/{pid}").exists() for pid in server):  # Cheaper than a search.
                time.sleep(POLL)
        time.sleep(POLL)


if __name__ == "__main__":
    main()
