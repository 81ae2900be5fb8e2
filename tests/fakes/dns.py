"""A DNS response in wire format for the name of the `kubernetes` Service."""

from __future__ import annotations

import ipaddress
import struct

from kubeboot.kube.clients import dns

NAME = "kubernetes.default.svc.cluster.local"


def answer(*addresses: str, number: int = 1, code: int = 0, pointer: bool = True) -> bytes:
    asked = dns.encode_question(NAME, number)[12:]
    header = struct.pack("!6H", number, 0x8500 | code, 1, len(addresses), 0, 0)
    name = b"\xc0\x0c" if pointer else asked[:-4]
    fixed = struct.pack("!2HIH", 1, 1, 30, 4)
    return header + asked + b"".join(name + fixed + ipaddress.IPv4Address(a).packed for a in addresses)
