"""A committed Cluster file follows its cluster through random removals, losses, kills and restores."""

from __future__ import annotations

import contextlib
import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.saved_clusters import created
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, Result
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

RESTORE = f"restore backup {PASSPHRASE}"
MOVES = {
    "running": ("down", "down", "killed down", "reinstall", "reset", "backup"),
    "removed": ("up", "killed up", "restore", "down", "reinstall", "reinstall"),
    "lost": ("new cluster", "restore", "down"),
}


class Pipeline:
    """Each command gets the file of the first day, in one of the ways in which it can be passed."""

    def __init__(self, seed: int) -> None:
        self.centre, self.dice, self.state = created(), random.Random(seed), "running"  # noqa: S311
        self.committed = Path(self.centre.directory, "cluster.yaml").read_text()
        self.paths = [Path(self.centre.directory, name) for name in ("cluster.yaml", "copy.yaml")]
        self.paths[1].write_text(self.committed)
        self.paths[1].chmod(0o400)

    @contextlib.contextmanager
    def _option(self) -> Iterator[str]:
        reading, writing = os.pipe()
        os.write(writing, self.committed.encode())
        os.close(writing)
        layered = f"copy.yaml --config {self.centre.config('')}"
        yield f"--config {self.dice.choice(('cluster.yaml', 'copy.yaml', f'/dev/fd/{reading}', layered))}"
        os.close(reading)

    def run(self, line: str, kill_after: int | None = None) -> Result:
        with self._option() as option:
            result = self.centre.run(f"{line} {option}", kill_after=kill_after)
        assert [path.read_text() for path in self.paths] == [self.committed] * 2
        assert "kubeboot down" not in result.text
        return result

    def move(self, name: str) -> None:
        lines = {"down": "down --yes", "up": "up", "new cluster": "up --new-cluster", "restore": RESTORE}
        if line := lines.get(name.removeprefix("killed ")):
            if name.startswith("killed"):
                assert self.run(line, self.dice.choice((1, 2, 5, 20, 60))).code == KILLED
            self.run(line).require_success()
            self.state = "removed" if line.startswith("down") else "running"
        elif name == "backup":
            Path(self.centre.directory, "backup").unlink()
            self.run(f"backup create backup {PASSPHRASE}").require_success()
        else:
            if name == "reset":
                self.centre.run("reset --yes --force", on="cp-1").require_success()
            else:
                self.centre.install("cp-1")
            self.state = "removed" if self.state == "removed" else "lost"

    def check(self) -> None:
        result = self.run("up" if self.state == "lost" else "token list")
        expected = {"running": (0, ""), "removed": (5, "was removed"), "lost": (5, "--new-cluster")}
        code, text = expected[self.state]
        assert (result.code, result.changes) == (code, []) and text in result.text, result.text


@pytest.mark.parametrize("seed", [long(0), 1, *map(long, range(2, 30))])
def test_the_file_never_changes_and_never_hides_a_loss(seed: int) -> None:
    pipeline = Pipeline(seed)
    for _ in range(8):
        print(name := pipeline.dice.choice(MOVES[pipeline.state]))
        pipeline.move(name)
        pipeline.check()
