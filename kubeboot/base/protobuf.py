"""The wire format of Protocol Buffers, for messages whose fields are addressed by number."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeAlias

Fields: TypeAlias = Mapping[int, "int | str | Fields | Sequence[str | Fields]"]

_VARINT, _LENGTH_DELIMITED = 0, 2
_FIXED_SIZES = {1: 8, 5: 4}
"""The bytes of a value, by its wire type."""
_TRUNCATED = "a protobuf message is truncated"


def encode(fields: Fields) -> bytes:
    """Return a message. A mapping is an embedded message, and a sequence is a repeated field."""
    data = b""
    for number, value in fields.items():
        for item in (value,) if isinstance(value, int | str | Mapping) else value:
            if isinstance(item, int):
                data += _varint(number << 3 | _VARINT) + _varint(item)
            else:
                body = item.encode() if isinstance(item, str) else encode(item)
                data += _varint(number << 3 | _LENGTH_DELIMITED) + _varint(len(body)) + body
    return data


def map_entries(pairs: Mapping[str, str]) -> list[Fields]:
    """Return the value of a field of the type map<string, string>."""
    return [{1: key, 2: value} for key, value in pairs.items()]


def _decode(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield each field's number and value, except for fixed-size numbers. Raise ValueError if malformed."""
    position = 0
    while position < len(data):
        tag, position = _read_varint(data, position)
        number, wire_type = divmod(tag, 8)
        if wire_type == _VARINT:
            value, position = _read_varint(data, position)
            yield number, value
        elif wire_type == _LENGTH_DELIMITED:
            size, start = _read_varint(data, position)
            position = _end(data, start, size)
            yield number, data[start:position]
        elif wire_type in _FIXED_SIZES:
            position = _end(data, position, _FIXED_SIZES[wire_type])
        else:
            raise ValueError(f"a protobuf message has the unknown wire type {wire_type}")


def field(message: bytes, *path: int) -> bytes:
    """Return the field at a path of field numbers through embedded messages; empty if there is none."""
    for number in path:
        message = next(repeated_field(message, number), b"")
    return message


def repeated_field(message: bytes, number: int) -> Iterator[bytes]:
    """Yield the items of a list, or the entries of a map."""
    return (value for found, value in _decode(message) if found == number and isinstance(value, bytes))


def with_field(message: bytes, number: int, items: Iterable[bytes]) -> bytes:
    """Return a message with these items as one of its fields. The others must be strings or messages."""
    fields = [each for each in _decode(message) if each[0] != number] + [(number, item) for item in items]
    return b"".join(
        _varint(found << 3 | _LENGTH_DELIMITED) + _varint(len(body)) + body
        for found, body in sorted(fields, key=lambda each: each[0])
        if isinstance(body, bytes)
    )


class Message:
    """A decoded message, in which absent fields have their default value. ValueError if it is malformed."""

    def __init__(self, data: bytes = b"") -> None:
        self._integers: dict[int, int] = {}
        self._bytes: dict[int, list[bytes]] = defaultdict(list)
        for number, value in _decode(data):
            if isinstance(value, int):
                self._integers[number] = value
            else:
                self._bytes[number].append(value)

    def integer(self, number: int) -> int:
        """Return an unsigned integer, a boolean or an enum."""
        return self._integers.get(number, 0)

    def texts(self, number: int) -> list[str]:
        """Return a repeated string."""
        return [data.decode(errors="replace") for data in self._bytes[number]]

    def text(self, number: int) -> str:
        """Return a string."""
        return "".join(self.texts(number)[-1:])

    def messages(self, number: int) -> list[Message]:
        """Return a repeated message."""
        return [Message(data) for data in self._bytes[number]]

    def message(self, number: int) -> Message:
        """Return an embedded message."""
        return Message(b"".join(self._bytes[number]))

    def mapping(self, number: int) -> dict[str, str]:
        """Return a map<string, string>."""
        return {entry.text(1): entry.text(2) for entry in self.messages(number)}


def _varint(value: int) -> bytes:
    rest, low = divmod(value, 0x80)
    return bytes([low | 0x80]) + _varint(rest) if rest else bytes([low])


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    value = 0
    for index, byte in enumerate(data[position : position + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, position + index + 1
    raise ValueError(_TRUNCATED)


def _end(data: bytes, start: int, size: int) -> int:
    if start + size > len(data):
        raise ValueError(_TRUNCATED)
    return start + size
