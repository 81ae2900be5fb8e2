"""Objects in the protobuf encoding in which the API server stores them in etcd."""

from __future__ import annotations

Part = tuple[int, bytes]
"""A field of a message: its number, and a string or a nested message."""


def message(*parts: Part) -> bytes:
    return b"".join(_number(number << 3 | 2) + _number(len(value)) + value for number, value in parts)


def stored(*parts: Part) -> bytes:
    """Return the magic prefix and a runtime.Unknown with the type, the object and two empty fields."""
    kind = message((1, b"v1"), (2, b"Thing"))
    return b"k8s\0" + message((1, kind), (2, message(*parts)), (3, b""), (4, b""))


def node(name: str, pod_range: str = "") -> bytes:
    metadata = message((1, name.encode()), (5, b"uid-of-it")) + b"\x38\x01"  # generation: 1
    return stored((1, metadata), (2, message((1, pod_range.encode())) if pod_range else b""))


def namespace(uid: str) -> bytes:
    return stored((1, message((1, b"kube-system"), (5, uid.encode()))))


def config_map(**data: str) -> bytes:
    entries = (
        (2, message((1, key.replace("_", "-").encode()), (2, text.encode()))) for key, text in data.items()
    )
    return stored((1, message((1, b"settings"))), *entries)


def _number(value: int) -> bytes:
    head = b""
    while value > 0x7F:
        head += bytes([value & 0x7F | 0x80])
        value >>= 7
    return head + bytes([value])
