"""A configuration has the same meaning before and after the real kubeadm migrates it. Needs no machine."""

from __future__ import annotations

import os
import random
import subprocess
from pathlib import Path
from typing import Any

import pytest
from lablib import build, lock

from kubeboot.config import layers, loader, versions
from tests.cli.support import run
from tests.config.test_kubeadm_meaning import CASES, CLUSTER, CLUSTER3, DISCOVERY, INIT, INIT3, JOIN, JOIN3
from tests.every import every

pytestmark = [pytest.mark.cluster, pytest.mark.long]

LAST_WITH_V1BETA3 = 36
SEED = int(os.environ.get("KUBEBOOT_SEED", "1"))
NODE = "nodeRegistration: {name: a, taints: [], criSocket: 'unix:///run/containerd/containerd.sock'}"
CHOSEN_BY_KUBEADM = {"node": ("name", "advertise_address", "taints"), "certificates": ("algorithm",)}
"""kubeadm derives these fields from its host, or has a different default."""


def kubeadm(minor: int, *arguments: object) -> str:
    program = build.executables(lock.load(minor="" if minor == versions.DEFAULT else f"1.{minor}"), "kubeadm")
    return subprocess.check_output((program["kubeadm"], "config", *map(str, arguments)), text=True)


def read(text: str) -> loader.LoadedConfig:
    return loader.load(loader.Sources(texts=[("file", text)]), layers.PRINT)


def draw_document(draw: random.Random, head: str, *required: str) -> str:
    """Return a document that combines random cases with distinct fields."""
    chosen, taken = [], set[str]()
    texts = [text for kind, text, _ in CASES if kind == head and draw.random() < 0.6]
    for text in (*draw.sample(texts, len(texts)), *required):
        fields = {line.partition(":")[0] for line in text.splitlines() if line[0] != " "}
        if taken.isdisjoint(fields):
            taken |= fields
            chosen.append(text)
    return head + "\n".join(chosen)


@every("number", range(60))
def test_generated_files(number: int, tmp_path: Path) -> None:
    draw, is_old = random.Random(f"{SEED}/{number}"), number % 2 == 0  # noqa: S311
    minor = LAST_WITH_V1BETA3 if is_old else versions.DEFAULT
    init, cluster, join = (INIT3, CLUSTER3, JOIN3) if is_old else (INIT, CLUSTER, JOIN)
    text = draw_document(draw, init, NODE, "localAPIEndpoint: {advertiseAddress: 192.0.2.1}")
    text += draw_document(draw, cluster, f"kubernetesVersion: {versions.RELEASES[minor].version}")
    if number < 2:
        text = join + DISCOVERY + NODE
    (tmp_path / "old.yaml").write_text(text.removeprefix("\n---\n"))
    original, converted = read(text), read(kubeadm(minor, "migrate", "--old-config", tmp_path / "old.yaml"))
    assert converted.warnings == ()
    unset: dict[str, Any] = {
        section: set(names) - getattr(original.spec, section).model_fields_set
        for section, names in CHOSEN_BY_KUBEADM.items()
    }
    assert converted.spec.model_dump(exclude=unset) == original.spec.model_dump(exclude=unset)
    assert read(run("config", "migrate", "-", stdin=text).out).spec == original.spec


@pytest.mark.parametrize("minor", [LAST_WITH_V1BETA3, versions.DEFAULT])
def test_kubeadms_defaults_give_no_warning(minor: int) -> None:
    text = kubeadm(
        minor, "print", "init-defaults", "--component-configs=KubeletConfiguration,KubeProxyConfiguration"
    )
    ran = run("config", "migrate", "-", stdin=text)
    assert ran.code == 0 and "warning" not in ran.err
