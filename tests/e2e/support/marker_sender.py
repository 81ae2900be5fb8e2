"""Sends a text from every pod of a lab machine to some pod addresses, 20 times per second.

marker_sender.py MARKER ADDRESS...

It uses UDP, because TCP would send no text along a wrong route that never completes the handshake.
"""

import contextlib
import ctypes
import socket
import sys
import time
from pathlib import Path

CLONE_NEWNET = 0x40000000
DISCARD_PORT, SOURCE_PORT = 9, 9009


def send(marker: str, address: str) -> None:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as sender:
        sender.bind(("", SOURCE_PORT))  # changing ports would fill the connection tracking table
        sender.sendto(marker.encode(), (address, DISCARD_PORT))


def main(marker: str, *addresses: str) -> None:
    libc = ctypes.CDLL(None)
    while True:
        for path in Path("/run/netns").glob("cni-*"):
            with contextlib.suppress(FileNotFoundError), path.open() as namespace:
                if libc.setns(namespace.fileno(), CLONE_NEWNET) == 0:
                    for address in addresses:
                        send(marker, address)
        time.sleep(0.05)


if __name__ == "__main__":
    main(*sys.argv[1:])
