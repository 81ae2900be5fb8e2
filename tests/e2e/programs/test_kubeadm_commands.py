"""The committed list of kubeadm's commands and flags matches the real program. Needs no machine."""

from __future__ import annotations

import pytest
from lablib import build, lock

from tests.cli import kubeadm_help
from tests.cli.support import golden

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_the_list_is_up_to_date() -> None:
    program = build.executables(lock.load(), "kubeadm")["kubeadm"]
    golden(kubeadm_help.LIST.name, "".join(f"{line}\n" for line in kubeadm_help.describe(program)))
