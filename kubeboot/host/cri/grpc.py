"""Unary gRPC calls to a Unix socket, made by the machine's curl.

Only root may open a runtime's socket, so SSH cannot forward it for a user with sudo. Unlike crictl, curl is
there before kubeboot has installed anything and after it has removed everything.
"""

from __future__ import annotations

import math
import re
import urllib.parse

from kubeboot.base import timeouts
from kubeboot.base.protobuf import Fields, Message, encode
from kubeboot.host.api import CommandFailed
from kubeboot.host.command import NOT_FOUND_STATUS, Query
from kubeboot.host.commands import sh

UNKNOWN, UNIMPLEMENTED, UNAVAILABLE = 2, 12, 14
"""Status codes of gRPC."""
_CURL_CANNOT_CONNECT = 7
_READS = re.compile(r"List|Version|RuntimeConfig|\w*Status")
_PREFIX_SIZE = 5
"""Each message follows a byte that says whether it is compressed, and four with its length."""
_CALL = """\
exec 3>&1
metadata=$(curl --disable --silent --show-error --noproxy '*' --http2-prior-knowledge --unix-socket "$1" \\
    --max-time "$3" --header 'content-type: application/grpc' --header 'te: trailers' --data-binary @- \\
    --dump-header /dev/stderr "http://localhost/$2" 2>&1 >&3)
printf '\\000%s\\000%s' "$?" "$metadata"
"""
"""Prints the response, curl's exit status, and the headers with the trailers or curl's error."""


class CallFailed(CommandFailed):
    """A call failed with this status code and description."""

    def __init__(self, socket: str, method: str, code: int, description: str) -> None:
        super().__init__(f"the call {method.rpartition('/')[2]} to {socket} failed: {description}")
        self.code = code
        self.description = description


def call(socket: str, method: str, request: Fields, seconds: int) -> Query[Message]:
    """One call. The request may contain a password, so it is passed on stdin.

    A slow read reaches the query's deadline before curl's, so it is repeated like any other read.
    """
    body, is_change = encode(request), not _READS.match(method.rpartition("/")[2])
    curl_seconds = seconds if is_change else math.ceil(timeouts.extended(seconds)) + 30
    return Query(
        sh("grpc", _CALL, socket, method, str(curl_seconds)),
        lambda out: _parse_response(out, socket, method),
        stdin=len(body).to_bytes(_PREFIX_SIZE, "big") + body,
        deadline=seconds + 30.0 if is_change else seconds,
        is_change=is_change,
    )


def _parse_response(out: bytes, socket: str, method: str) -> Message:
    body, exit_status, metadata = out.rsplit(b"\0", 2)
    text = metadata.decode(errors="replace")
    fields = dict(re.findall(r"^(grpc-\w+): *([^\r\n]*)", text, re.MULTILINE))
    if "grpc-status" not in fields:
        raise CallFailed(socket, method, *_transport_failure(int(exit_status), text))
    if code := int(fields["grpc-status"]):
        raise CallFailed(socket, method, code, urllib.parse.unquote(fields.get("grpc-message", "")))
    return Message(body[_PREFIX_SIZE:])


def _transport_failure(exit_status: int, text: str) -> tuple[int, str]:
    if exit_status == _CURL_CANNOT_CONNECT:
        return UNAVAILABLE, "the socket accepts no connections"
    if exit_status == NOT_FOUND_STATUS:
        return UNKNOWN, "curl is not installed"
    error = re.search(r"^curl: .*", text, re.MULTILINE)
    return UNKNOWN, f"there is no gRPC response{f' ({error[0]})' if error else ''}"
