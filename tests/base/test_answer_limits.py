"""Limits for HTTP responses that are slow or endless."""

from __future__ import annotations

import pytest

from kubeboot.base.answer_limits import MIN_RATE, AnswerLimits, TooLarge, TooSlow


class Sender:
    """A sender that delivers `size` bytes every `seconds`, on a simulated clock."""

    def __init__(self, size: int, seconds: float) -> None:
        self.size, self.seconds = size, seconds
        self.now = 0.0

    def read(self, timeout: float) -> bytes:
        self.now += min(self.seconds, timeout)
        if self.seconds > timeout:
            raise TimeoutError
        return bytes(self.size)


def receive(sender: Sender, limits: AnswerLimits, count: int) -> int:
    return sum(len(limits.receive(sender.read)) for _ in range(count))


def test_an_endless_response_is_aborted_at_the_size_limit() -> None:
    sender = Sender(1 << 16, 0.0)
    with pytest.raises(TooLarge, match="more than 1 MiB"):
        receive(sender, AnswerLimits(10, 1 << 20, lambda: sender.now), 100)


def test_a_response_of_one_byte_per_second_is_aborted_as_too_slow() -> None:
    sender = Sender(1, 1.0)
    with pytest.raises(TooSlow, match="only 11 bytes arrived in time"):
        receive(sender, AnswerLimits(10, 1 << 20, lambda: sender.now), 100)
    assert sender.now < 12.0


def test_a_large_response_over_a_slow_connection_is_received_in_full() -> None:
    sender = Sender(2 * MIN_RATE, 1.0)
    assert receive(sender, AnswerLimits(2, 16 << 20, lambda: sender.now), 100) == 200 * MIN_RATE


def test_a_silent_server_causes_a_timeout() -> None:
    sender = Sender(1, 60.0)
    with pytest.raises(TimeoutError) as caught:
        receive(sender, AnswerLimits(10, 1, lambda: sender.now), 1)
    assert not isinstance(caught.value, TooSlow) and sender.now == 10.0


def test_a_response_may_have_any_length_after_the_limits_are_lifted() -> None:
    sender = Sender(1, 1.0)
    limits = AnswerLimits(5, 2, lambda: sender.now)
    limits.lift()
    assert receive(sender, limits, 100) == 100
