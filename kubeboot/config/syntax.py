"""Checks and parses names, addresses, durations and quantities.

Checks return what is wrong, worded as a predicate (`is empty`), or None for a valid value.
"""

from __future__ import annotations

import datetime
import ipaddress
import re
from decimal import Decimal

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
Address = ipaddress.IPv4Address | ipaddress.IPv6Address

_LABEL = re.compile(r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?\Z")
_LABEL_VALUE = re.compile(r"^([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?\Z")
_LABEL_NAME = re.compile(r"^[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?\Z")
_VARIABLE = re.compile(r"^[-._a-zA-Z][-._a-zA-Z0-9]*\Z")
_TOKEN_ID = re.compile(r"^[a-z0-9]{6}\Z")
_REPOSITORY = re.compile(
    r"^(?P<host>[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|\[[0-9a-fA-F:.]+\])(?P<port>:[0-9]{1,5})?"
    r"(?P<path>(/[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*)*)\Z"
)


def check_label(name: str) -> str | None:
    """Check an RFC 1123 label."""
    if not name:
        return "is empty"
    if _LABEL.match(name):
        return None
    if len(name) > 63:
        return "is longer than 63 characters"
    return "must consist of lower-case letters, digits and `-`, and must not begin or end with `-`"


def check_pool_name(text: str) -> str | None:
    """Return why this is not the name of a pool, which also names a group and a file."""
    is_valid = re.fullmatch(r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?", text)
    return None if is_valid else "is not a pool's name: use up to 63 lower-case letters, digits, `-` and `_`"


def unit_name(name: str) -> str:
    """Complete the name of a systemd unit, as systemctl does."""
    has_type = re.fullmatch(r".+\.(service|socket|timer|path|mount|automount|target)", name)
    return name if has_type else f"{name}.service"


def check_subdomain(name: str) -> str | None:
    """Check an RFC 1123 subdomain, which consists of labels separated by dots."""
    if len(name) > 253:
        return "is longer than 253 characters"
    if "." not in name:
        return check_label(name)
    parts = name.split(".")
    if "" in parts:
        return "begins or ends with a dot, or has two in a row"
    return next((f"contains `{part}`, which {wrong}" for part in parts if (wrong := check_label(part))), None)


def check_label_key(key: str) -> str | None:
    """Check a Kubernetes label or taint key: an optional DNS prefix, a slash, and a name."""
    prefix, slash, name = key.rpartition("/")
    if slash and (wrong := check_subdomain(prefix)):
        return f"prefix {wrong}"
    if not _LABEL_NAME.match(name):
        return "is not a valid key: up to 63 letters, digits, `-`, `_` and `.`, after an optional DNS prefix"
    return None


def check_label_value(value: str) -> str | None:
    """Check a Kubernetes label or taint value."""
    if _LABEL_VALUE.match(value):
        return None
    return "is not a valid label value: up to 63 letters, digits, `-`, `_` and `.`"


def check_variable_name(name: str) -> str | None:
    """Check the name of an environment variable by the rules of Kubernetes."""
    return None if _VARIABLE.match(name) else "is not a valid variable name"


def parse_ip(text: str) -> Address | None:
    """Parse an IP address without a zone. Return None if it is invalid."""
    try:
        return None if "%" in text else ipaddress.ip_address(text)
    except ValueError:
        return None


def is_reachable(address: Address) -> bool:
    """Return whether other machines can reach a machine at an address of this kind."""
    return not (
        address.is_loopback or address.is_unspecified or address.is_multicast or address.is_link_local
    )


def parse_cidr(text: str) -> tuple[Network | None, str | None, str | None]:
    """Parse one CIDR range. Return the network, the problem, and the fix."""
    address, slash, length = text.partition("/")
    if not slash:
        fix = "write it like 10.244.0.0/16"
        if parse_ip(address) and ":" in address:
            fix = "add a prefix length, such as /56 for pods or /112 for Services"
        elif parse_ip(address):
            fix = f"write it as {ipaddress.ip_network(f'{address}/16', strict=False)}"
        return None, "is not an address range", fix
    try:
        network = ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None, "is not an address range", "write it like 10.244.0.0/16"
    if parse_ip(address) != network.network_address or length != str(network.prefixlen):
        return network, "is not written as its first address and prefix length", f"write it as {network}"
    return network, None, None


def normalize_ranges(text: str, *, lenient: bool = False) -> str:
    """Return ranges as Kubernetes prints them. Invalid ranges are returned unchanged.

    With `lenient`, as in kubeadm, a range may have surrounding spaces and may be given by any address in it.
    """
    parsed = ((part, *parse_cidr(part.strip() if lenient else part)) for part in text.split(","))
    return ",".join(
        str(network) if network and (lenient or not wrong) else part for part, network, wrong, _ in parsed
    )


def parse_ranges(text: str) -> tuple[Network, ...]:
    """Return the valid ranges among one or two comma-separated CIDR ranges."""
    parsed = (parse_cidr(part) for part in text.split(","))
    return tuple(network for network, wrong, _ in parsed if network is not None and wrong is None)


def check_port(number: int) -> str | None:
    """Check a TCP port."""
    return None if 1 <= number <= 65535 else "is not between 1 and 65535"


def is_port(text: str) -> bool:
    """Return whether a text is a TCP port number in ASCII digits."""
    return re.fullmatch(r"[0-9]{1,5}", text) is not None and check_port(int(text)) is None


def check_host(text: str) -> str | None:
    """Check an IP address or a DNS name."""
    if parse_ip(text) is not None:
        return None
    if re.fullmatch(r"[0-9.]+", text):
        return "is not an IPv4 address"
    return check_subdomain(text)


def check_machine_address(text: str) -> str | None:
    """Check that an address is not 0.0.0.0, multicast or broadcast. Names are not checked."""
    address = parse_ip(text)
    if address is None or not (address.is_unspecified or address.is_multicast or text == "255.255.255.255"):
        return None
    return "is not the address of a machine"


def check_san(text: str) -> str | None:
    """Check a subject alternative name: an IP address, a DNS name, or a wildcard."""
    return "is neither an IP address nor a DNS name" if check_host(text.removeprefix("*.")) else None


class Corrected(ValueError):
    """An invalid value whose message already shows the correct spelling."""


def split_endpoint(text: str, default_port: int | None = None) -> tuple[str, int | None]:
    """Split `host`, `host:port` or `[IPv6]:port`; the text of a ValueError is a predicate."""
    if "://" in text:
        raise Corrected(f"is a URL; write only `{text.split('://', 1)[1].split('/', 1)[0] or 'HOST:PORT'}`")
    name, number = _split(text)
    if not name:
        raise ValueError("has no host")
    if number == "":
        raise ValueError("has no port after the colon")
    if wrong := check_host(name):
        raise ValueError(f"has an invalid host: `{name}` {wrong}")
    if number is None:
        return name, default_port
    if not re.fullmatch(r"[0-9]{1,5}", number):
        raise ValueError(f"has an invalid port: `{number}` is not a number")
    if wrong := check_port(int(number)):
        raise ValueError(f"has an invalid port: {number} {wrong}")
    return name, int(number)


def _split(text: str) -> tuple[str, str | None]:
    if text.startswith("["):
        name, bracket, rest = text[1:].partition("]")
        if (
            not bracket
            or (rest and not rest.startswith(":"))
            or not isinstance(parse_ip(name), ipaddress.IPv6Address)
        ):
            raise ValueError("is not `[IPv6 address]:port`")
        return name, rest[1:] if rest else None
    if text.count(":") > 1:
        raise Corrected(f"is an IPv6 address without brackets; write `[{text}]:8443`")
    name, colon, number = text.partition(":")
    return name, number if colon else None


def check_token_id(text: str) -> str | None:
    """Check the id of a bootstrap token, which is its public part."""
    return None if _TOKEN_ID.match(text) else "is not a token id: 6 lower-case letters or digits"


def check_repository(text: str) -> tuple[str | None, str | None]:
    """Check an image repository without a tag. Return the problem and the fix."""
    if "://" in text:
        return "is a URL", f"write it as `{text.split('://', 1)[1].rstrip('/')}`"
    if text.endswith("/"):
        return "ends with a slash", f"write it as `{text.rstrip('/')}`"
    if not _REPOSITORY.match(text):
        return "is not a repository", "write it like registry.example.org:5000/k8s, without a tag"
    return None, None


def check_absolute_path(text: str) -> str | None:
    """Check for an absolute path without `..`."""
    if not text.startswith("/"):
        return "is not an absolute path" if text else "is empty"
    if "\0" in text or "\n" in text:
        return "contains a line break or a NUL character"
    return "contains `..`" if ".." in text.split("/") else None


# Durations: kubeboot's own (`24h`, `7d`, `0`), and Go's.

_DURATION_UNITS = {"d": 86400.0, "h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001}
_PART = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?)(ms|d|h|m|s)")
_WHOLE = re.compile(rf"^(?:{_PART.pattern})+\Z")
LONGEST = datetime.timedelta(days=36500)

_GO_UNITS = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 1e-3, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ns": 1e-9}
_GO_PART = re.compile(rf"([0-9]+\.?[0-9]*|\.[0-9]+)({'|'.join(sorted(_GO_UNITS, key=len, reverse=True))})")
_GO_WHOLE = re.compile(rf"([+-]?)(0|(?:{_GO_PART.pattern})+)\Z")
_GO_LONGEST = (2**63 - 1) / 1e9


def parse_duration(text: str) -> datetime.timedelta | None:
    """Parse a duration like `24h`. Return None if it is invalid or longer than 100 years."""
    if text == "0":
        return datetime.timedelta(0)
    if not _WHOLE.match(text):
        return None
    seconds = sum(float(number) * _DURATION_UNITS[unit] for number, unit in _PART.findall(text))
    return datetime.timedelta(seconds=seconds) if seconds <= LONGEST.total_seconds() else None


def parse_go_duration(text: str) -> float | None:
    """Parse a duration into seconds as Go does, without days or a bare `30`. Return None if invalid."""
    match = _GO_WHOLE.match(text)
    if match is None:
        return None
    seconds = sum(float(number) * _GO_UNITS[unit] for number, unit in _GO_PART.findall(match[2]))
    return None if seconds > _GO_LONGEST else -seconds if match[1] == "-" else seconds


def format_duration(duration: datetime.timedelta) -> str:
    """Format a duration for messages: `23h59m`, `4m0s`, `12s`."""
    seconds = max(0, round(duration.total_seconds()))
    hours, minutes = seconds // 3600, seconds % 3600 // 60
    if hours:
        return f"{hours}h{minutes}m" if minutes else f"{hours}h"
    return f"{minutes}m{seconds % 60}s" if minutes else f"{seconds}s"


# Kubernetes quantities: `200m`, `1.5`, `512Mi`, `1e3`.

_QUANTITY = re.compile(
    r"([+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+))(?:([numkMGTPE]|[KMGTPE]i)|[eE]([+-]?[0-9]{1,3}))?\Z"
)
_QUANTITY_UNITS = {
    **{unit: Decimal(10) ** (3 * power) for power, unit in enumerate("num", -3)},
    **{unit: Decimal(10) ** (3 * power) for power, unit in enumerate("kMGTPE", 1)},
    **{f"{unit}i": Decimal(1024) ** power for power, unit in enumerate("KMGTPE", 1)},
}


def parse_quantity(text: str) -> Decimal | None:
    """Parse a quantity. Return None if it is invalid."""
    match = _QUANTITY.match(text)
    if match is None:
        return None
    number, unit, exponent = match.groups()
    return Decimal(number) * (_QUANTITY_UNITS[unit] if unit else Decimal(10) ** int(exponent or 0))
