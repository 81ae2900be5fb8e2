"""A cancelled job ends with a result, even while a machine is silent."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.manual.pages import TOP


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "signals"), [("plan", [signal.SIGTERM]), ("up", [signal.SIGTERM, signal.SIGINT])]
)
def test_the_last_line_is_an_error(command: str, signals: list[signal.Signals], tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        host = {
            "name": "a",
            "role": "control-plane",
            "ssh": {"host": "127.0.0.1", "port": silent.getsockname()[1]},
        }
        config = tmp_path / "cluster.yaml"
        config.write_text(
            json.dumps({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "hosts": [host]})
        )
        argv = (sys.executable, "-m", "kubeboot", command, "--config", str(config), "-o", "json")
        environment = {**os.environ, "HOME": str(tmp_path), "PYTHONPATH": str(TOP)}
        with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=environment) as run:
            assert run.stdout is not None
            for number, cue in zip(signals, ('"connecting"', "stopping after"), strict=False):
                next(line for line in run.stdout if cue in line)
                run.send_signal(number)
            last = json.loads(run.stdout.readlines()[-1])
    assert (run.returncode, last["kind"], last["reason"]) == (130, "Error", "KB_INTERRUPTED")
