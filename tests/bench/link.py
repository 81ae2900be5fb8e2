"""A workstation whose only connection is a slow and distant link to the lab's network.

The workstation is a network namespace without a default route. A thread relays its Ethernet frames, because
not every kernel has netem. Handshakes and TCP's slow start therefore take as long as on a real link.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import fcntl
import ipaddress
import math
import os
import select
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from lablib import machine_docker, machine_state

_TUNSETIFF, _IFF_TAP, _IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
_ARP = b"\x08\x06"
_BUFFER_SECONDS = 0.1
"""Like a modem, the link drops a frame that would wait longer than this for its turn."""
_SET_UP = """
ip link set {port} master {bridge} txqueuelen 10000 up
ip link set {device} netns {namespace}
ip -n {namespace} address add {address}/24 dev {device}
ip -n {namespace} link set {device} txqueuelen 10000 up
ip -n {namespace} link set lo up
"""


@dataclasses.dataclass
class Direction:
    """The frames on their way in one direction. `carried` counts bytes, including the headers."""

    delay: float
    bits_per_second: float = math.inf
    carried: int = 0
    _busy_until: float = 0.0
    _frames: collections.deque[tuple[float, bytes]] = dataclasses.field(default_factory=collections.deque)

    def send(self, frame: bytes, now: float) -> None:
        if self._busy_until - now <= _BUFFER_SECONDS:
            self._busy_until = max(self._busy_until, now) + len(frame) * 8 / self.bits_per_second
            self._frames.append((self._busy_until + self.delay, frame))
            self.carried += len(frame)

    @property
    def next_arrival(self) -> float:
        return self._frames[0][0] if self._frames else math.inf

    def arrived(self, now: float) -> Iterator[bytes]:
        while self.next_arrival <= now:
            yield self._frames.popleft()[1]


@dataclasses.dataclass(frozen=True)
class Link:
    """The workstation's network namespace, and the traffic from it and to it."""

    namespace: str
    up: Direction
    down: Direction

    def argv(self, *argv: str) -> tuple[str, ...]:
        return ("ip", "netns", "exec", self.namespace, *argv)


@contextlib.contextmanager
def connected(lab: str, round_trip: float, uplink: float) -> Iterator[Link]:
    """Connect a workstation to the lab. `round_trip` is in seconds, and `uplink` in bits per second."""
    link = Link(f"kubeboot-{lab}-distant", Direction(round_trip / 2, uplink), Direction(round_trip / 2))
    (network,) = machine_docker.networks(lab)
    device, port = f"near{os.getpid()}", f"far{os.getpid()}"
    address = ipaddress.ip_interface(f"{machine_state.require(lab).machines[0].address}/24").network[250]
    script = _SET_UP.format(
        namespace=link.namespace, device=device, port=port, bridge=f"br-{network[:12]}", address=address
    )
    with contextlib.ExitStack() as stack:
        subprocess.run(("ip", "netns", "add", link.namespace), check=True)
        stack.callback(subprocess.run, ("ip", "netns", "delete", link.namespace), check=True)
        near, far = stack.enter_context(_tap(device)), stack.enter_context(_tap(port))
        subprocess.run(("sh", "-ec", script), check=True)
        stop = threading.Event()
        relay = threading.Thread(target=_relay, args=({near: (link.up, far), far: (link.down, near)}, stop))
        relay.start()
        stack.callback(relay.join)
        stack.callback(stop.set)
        yield link


@contextlib.contextmanager
def _tap(name: str) -> Iterator[int]:
    """Create a device, which exists until its descriptor is closed."""
    with Path("/dev/net/tun").open("r+b", buffering=0) as file:
        fcntl.ioctl(file, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TAP | _IFF_NO_PI))
        yield file.fileno()


def _relay(routes: dict[int, tuple[Direction, int]], stop: threading.Event) -> None:
    while not stop.is_set():
        wait = min(direction.next_arrival for direction, _ in routes.values()) - time.monotonic()
        for source in select.select(routes, (), (), min(max(wait, 0), 0.2))[0]:
            (direction, target), frame = routes[source], os.read(source, 1 << 16)
            if frame[12:14] == _ARP:  # On a real link, a nearby router answers these.
                os.write(target, frame)
            else:
                direction.send(frame, time.monotonic())
        for direction, target in routes.values():
            for frame in direction.arrived(time.monotonic()):
                os.write(target, frame)
