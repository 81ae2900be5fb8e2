"""Counts the packets on some Ethernet interfaces of a lab machine, until SIGTERM.

packet_counter.py MARKER INTERFACE...

Each line of output is a JSON object with the counts since the previous line, so a reboot loses no result.
"""

import collections
import json
import os
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Iterator

ETH_P_ALL, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 3, 33, 263, 6
IPV4, IPV6 = b"\x08\x00", b"\x86\xdd"


def listen(interface: str) -> socket.socket:
    tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
    tap.bind((interface, ETH_P_ALL))
    return tap


def queued_frames(tap: socket.socket) -> Iterator[bytes]:
    while select.select([tap], [], [], 0)[0]:
        yield tap.recv(70_000)


def udp_port(frame: bytes) -> int:
    """Return the destination port of a UDP packet, and 0 for any other frame."""
    protocol, packet = frame[12:14], frame[14:]
    if protocol == IPV4 and packet[9] == socket.IPPROTO_UDP:
        header = 4 * (packet[0] & 0xF)
    elif protocol == IPV6 and packet[6] == socket.IPPROTO_UDP:
        header = 40
    else:
        return 0
    return int.from_bytes(packet[header + 2 : header + 4], "big")


def report(tap: socket.socket, marker: bytes) -> None:
    frames = list(queued_frames(tap))
    _, missed = struct.unpack("II", tap.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
    counts = {
        "interface": tap.getsockname()[0],
        "time": time.strftime("%H:%M:%S"),
        "marked": sum(marker in frame for frame in frames),
        "udp": collections.Counter(filter(None, map(udp_port, frames))),
        "missed": missed,
    }
    print(json.dumps(counts), flush=True)


def main(marker: str, *interfaces: str) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    taps = [listen(interface) for interface in interfaces]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.sendto(b"READY=1", os.environ["NOTIFY_SOCKET"])
    stopped = None
    while not stopped:
        stopped = signal.sigtimedwait([signal.SIGTERM], 0.2)
        for tap in taps:
            report(tap, marker.encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
