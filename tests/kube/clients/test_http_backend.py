"""Reads from a connection whose response is forwarded to another reader."""

from __future__ import annotations

import contextlib
import socket

import pytest

from kubeboot.base.answer_limits import AnswerLimits
from kubeboot.base.http_backend import Stream


def test_a_forwarded_response_has_no_limits_until_its_reader_disconnects() -> None:
    limits = AnswerLimits(5, 2)
    with contextlib.ExitStack() as stack:
        server, ours, browser, reader = (
            stack.enter_context(each) for _ in range(2) for each in socket.socketpair()
        )
        limits.lift(reader)
        for _ in range(3):
            server.sendall(b"line\n")
            assert Stream(ours).read(100, limits) == b"line\n"
        browser.close()
        with pytest.raises(ConnectionAbortedError):
            Stream(ours).read(100, limits)
