"""Rules for CoreDNS: upstream servers, and the blocks that are added to its Corefile."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator

from kubeboot.config import syntax
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.rules.kubelet_and_proxy import dns_address
from kubeboot.config.spec import ClusterSpec

_TOKENS = re.compile(r'#[^\n]*|"(?:\\.|[^"\\])*"?|[^\s#]+')
"""The tokens of a Corefile: comments, quoted strings and words. A brace is a separate word."""


def _upstream(spec: ClusterSpec) -> Iterator[Problem]:
    for n, server in enumerate(spec.dns.upstream):
        path: FieldPath = ("dns", "upstream", n)
        host, colon, port = _split(server)
        address = syntax.parse_ip(host)
        if address is None or (colon and not syntax.is_port(port)):
            yield Problem(path, f"`{server}` is not a name server's address", "write it like 10.0.0.53")
        elif address.is_loopback or address.is_unspecified:
            message = f"`{server}` is a loopback address: CoreDNS would query itself"
            yield Problem(path, message, "use an address that pods can reach")
        elif address.is_multicast or (address.is_link_local and address.version == 6):
            yield Problem(path, f"`{server}` cannot be reached from a pod", "write it like 10.0.0.53")
        elif str(address) == dns_address(spec):
            message = f"`{server}` is the cluster's own DNS service: CoreDNS would query itself"
            fix = "use a name server outside of the cluster"
            yield Problem(path, message, fix, related_paths=(("networking", "serviceSubnet"),))


def _split(server: str) -> tuple[str, str, str]:
    """Split `10.0.0.53`, `10.0.0.53:5353`, `fd00::53` or `[fd00::53]:5353` into address, colon and port."""
    if server.startswith("["):
        host, _, port = server[1:].partition("]:")
        return host, ":", port
    return server.partition(":") if server.count(":") == 1 else (server, "", "")


def _corefile(spec: ClusterSpec) -> Iterator[Problem]:
    dns = spec.dns
    for field, text in (("extraCorefile", dns.extra_corefile), ("corefile", dns.corefile)):
        if not _braces_match(text):
            yield Problem(("dns", field), "has unbalanced braces", "put spaces around each brace")
    for field, value in (("upstream", dns.upstream), ("extraCorefile", dns.extra_corefile)):
        if value and dns.corefile:
            fix = 'move the setting into dns.corefile, or set `corefile: ""`'
            yield Problem(("dns", field), "has no effect: dns.corefile replaces the whole Corefile", fix)


def _braces_match(text: str) -> bool:
    depth = 0
    for word in _TOKENS.findall(text):
        depth += {"{": 1, "}": -1}.get(word, 0)
        if depth < 0:
            break
    return depth == 0


DNS_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (_upstream, _corefile)
