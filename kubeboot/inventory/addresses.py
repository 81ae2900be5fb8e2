"""Machines that are given on the command line as [USER@]HOST[:PORT]."""

from __future__ import annotations

import ipaddress
import re

from kubeboot.base import errors
from kubeboot.config.spec import SshOptions
from kubeboot.inventory import model

_HOST_AND_PORT = re.compile(r"(?:\[(?P<bracketed>[^]]+)\]|(?P<plain>[^:]+))(?::(?P<port>[0-9]{1,5}))?")
_ONLY_NUMBERS = re.compile(r"[0-9.]+")


def parse(text: str, option: str) -> SshOptions:
    """Return the login. Raise UsageProblem, which names the option, if the text is not an address."""
    user, at, rest = text.removeprefix("ssh://").rpartition("@")
    match = _HOST_AND_PORT.fullmatch(rest)
    host = match["bracketed"] or match["plain"] if match else rest
    port = int(match["port"]) if match and match["port"] else None
    try:
        if ":" in host or _ONLY_NUMBERS.fullmatch(host):
            host = str(ipaddress.ip_address(host))
        if model.is_host(host) and (not at or model.is_user(user)):
            given = {"host": host, "user": user or None, "port": port}  # None would decline a default.
            return SshOptions.model_validate({name: each for name, each in given.items() if each is not None})
    except ValueError:
        pass
    shown = f"{user.partition(':')[0]}:***@{rest}" if ":" in user else text
    raise errors.UsageProblem(
        f"{option} `{shown}` is not a valid address",
        hint="use the form [USER@]HOST[:PORT], such as ops@10.0.0.11, [2001:db8::1]:22 or a host in "
        "~/.ssh/config",
    )


def describe(login: SshOptions) -> str:
    """Return the login as it is written on the command line."""
    host = login.host or ""
    if login.port:
        host = f"[{host}]:{login.port}" if ":" in host else f"{host}:{login.port}"
    return f"{login.user}@{host}" if login.user else host
