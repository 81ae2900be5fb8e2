"""flannel's hook moves its CNI configuration from /run to /etc while kubeboot reads it."""

from __future__ import annotations

import pytest

from kubeboot.components.network import cni_config
from tests.fakes.host import FakeHost


@pytest.mark.parametrize("moves_after", range(1, 5))
def test_the_gate_stays_whenever_the_file_moves(moves_after: int, monkeypatch: pytest.MonkeyPatch) -> None:
    host = FakeHost()
    cni_config.write_gate(host, True)
    read, reads = host.read, []

    def read_and_move(path: str) -> bytes | None:
        reads.append(data := read(path))
        if len(reads) == moves_after:
            host.rename(cni_config.SAVED, cni_config.PATH)
        return data

    host.mkdir("/etc/cni/net.d", 0o755)
    monkeypatch.setattr(host, "read", read_and_move)
    assert cni_config.GATE.encode() in cni_config.content(host)
