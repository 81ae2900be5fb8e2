"""A connection's reads, and who they are for."""

from __future__ import annotations

import contextlib
import socket

import pytest

from kubeboot.answer_limits import AnswerLimits
from kubeboot.http_backend import Stream


def test_an_answer_that_is_passed_on_has_no_end_until_its_reader_leaves() -> None:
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
