"""Send one write after another from a machine's network namespace, until stdin is closed.

Usage: prober.py HOST PORT fresh|persistent RUN PEM-DIRECTORY. Write N creates the ConfigMap RUN-N, with a
timeout of one second. Each write prints one line of JSON: N, the time it was sent, the time of the response
or failure, and the error. Times are on the monotonic clock, which the whole host shares.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import select
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.bench import http2

PATIENCE = 1.0
PAUSE = 0.05
"""Seconds between two writes, which is also the resolution of the measured gaps."""
NAMESPACE = "kubeboot-prober"
CREATED = 201

Write = Callable[[str, bytes, float], int]


@contextlib.contextmanager
def fresh(host: str, port: int, tls: ssl.SSLContext) -> Iterator[Write]:
    """Yield a write function that opens a new connection for each write."""

    def write(path: str, body: bytes, until: float) -> int:
        with http2.connected(host, port, tls, until) as connection:
            return connection.request("POST", path, body, until)

    yield write


@contextlib.contextmanager
def persistent(host: str, port: int, tls: ssl.SSLContext) -> Iterator[Write]:
    """Yield a write function that reuses one connection, and reconnects only after it was closed."""
    kept: list[http2.Connection] = []

    def write(path: str, body: bytes, until: float) -> int:
        if not kept:
            kept.append(http2.Connection(host, port, tls, until))
        try:
            return kept[0].request("POST", path, body, until)
        except TimeoutError:
            raise
        except (OSError, http2.Ended):
            kept.pop().close()
            raise

    yield write
    for connection in kept:
        connection.close()


MODES = {"fresh": fresh, "persistent": persistent}


def main() -> None:
    """Send writes until stdin is closed."""
    host, port, mode, run, room = sys.argv[1:]
    tls = http2.context(*(f"{room}/{name}.pem" for name in ("ca", "certificate", "key")))
    with MODES[mode](host, int(port), tls) as write:
        for number in itertools.count(1):
            if select.select([sys.stdin], [], [], PAUSE)[0]:
                break
            sent = time.monotonic()
            wrong = one(write, run, number, sent + PATIENCE)
            sys.stdout.write(json.dumps([number, sent, time.monotonic(), wrong]) + "\n")


def one(write: Write, run: str, number: int, until: float) -> str | None:
    """Send the write with the given number. Return the error, or None if it was acknowledged."""
    body = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": f"{run}-{number}", "labels": {"run": run}},
        "data": {"number": str(number)},
    }
    try:
        status = write(f"/api/v1/namespaces/{NAMESPACE}/configmaps", json.dumps(body).encode(), until)
    except (OSError, http2.Ended) as error:
        return f"{type(error).__name__}: {error}"
    return None if status == CREATED else f"status {status}"


if __name__ == "__main__":
    main()
