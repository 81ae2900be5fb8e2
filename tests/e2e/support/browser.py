"""Control Debian's Chromium in headless mode."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import itertools
import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Any

from lablib import tools

_CONSOLE = re.compile(r'^\[.*CONSOLE.*?\] "(.*)", source: ', re.MULTILINE)


@dataclasses.dataclass(frozen=True)
class Visit:
    """The HTML of a page after its scripts have run, and its console output."""

    html: str
    console: tuple[str, ...]

    @property
    def errors(self) -> tuple[str, ...]:
        """Return the console lines about script errors and failed loads."""
        return tuple(line for line in self.console if re.search(r"Uncaught|Failed to load|[Ee]rror", line))


def visit(
    address: str,
    picture: Path,
    size: str = "1400,1000",
    seconds: int = 20,
    hosts: Mapping[str, str] | None = None,
    authority: bytes = b"",
) -> Visit:
    """Open a page, let its scripts run for `seconds`, and take a screenshot.

    `hosts`: addresses by name, as in /etc/hosts. `authority`: a CA certificate to import into the browser.
    """
    with tempfile.TemporaryDirectory() as home:
        if authority:
            _import(authority, Path(home))
        argv = (
            *_command(home, size, hosts or {}), "--enable-logging=stderr",
            f"--virtual-time-budget={seconds * 1000}", f"--screenshot={picture}", "--dump-dom", address,
        )  # fmt: skip
        environment = {**os.environ, "HOME": home}
        done = subprocess.run(argv, capture_output=True, text=True, check=True, timeout=180, env=environment)
    return Visit(done.stdout, tuple(_CONSOLE.findall(done.stderr)))


def _command(home: str, size: str, hosts: Mapping[str, str]) -> tuple[str, ...]:
    """Return the command for a browser that reaches only these hosts and the loopback interface."""
    rules = [f"MAP {name} {place}" for name, place in {**hosts, "*": "~NOTFOUND"}.items()]
    return (
        _chromium(), "--headless=new", "--no-sandbox", "--disable-gpu", "--no-proxy-server",
        "--disable-quic", "--no-first-run", "--disable-background-networking",
        "--disable-component-update", "--disable-sync",
        f"--user-data-dir={home}/profile", f"--window-size={size}",
        f"--host-resolver-rules={','.join(rules)},EXCLUDE 127.0.0.1,EXCLUDE localhost",
    )  # fmt: skip


def _chromium() -> str:
    """Prefer an installed Chrome, because Ubuntu's Chromium is a snap, which cannot read /tmp."""
    if tools.find("google-chrome"):
        return "google-chrome"
    tools.need("chromium")
    return "chromium"


def _import(authority: bytes, home: Path) -> None:
    """Trust this CA certificate, as a user would in the browser's settings."""
    if not tools.find("certutil"):
        tools.install("libnss3-tools")
    store = home / ".pki/nssdb"
    store.mkdir(parents=True)
    command = ("certutil", "-d", f"sql:{store}")
    subprocess.run((*command, "-N", "--empty-password"), check=True)
    subprocess.run((*command, "-A", "-a", "-n", "authority", "-t", "C,,"), input=authority, check=True)


@dataclasses.dataclass(frozen=True)
class Tab:
    """An open page that is controlled through scripts."""

    requests: IO[bytes]
    answers: IO[bytes]
    session: str = ""
    numbers: Iterator[int] = dataclasses.field(default_factory=lambda: itertools.count(1))

    def call(self, method: str, **params: Any) -> Any:
        """Send a DevTools protocol command and return its result."""
        number = next(self.numbers)
        message = {"id": number, "method": method, "params": params}
        message |= {"sessionId": self.session} if self.session else {}
        self.requests.write(json.dumps(message).encode() + b"\0")
        self.requests.flush()
        while True:
            text = b"".join(iter(lambda: self.answers.read(1) or b"\0", b"\0"))
            assert text, "the browser has exited"
            answer = json.loads(text)
            if answer.get("id") == number:
                return answer["result"]

    def evaluate(self, script: str) -> Any:
        """Evaluate an expression in the page and return its value."""
        return self.call("Runtime.evaluate", expression=script, returnByValue=True)["result"].get("value")

    def draw(self, picture: Path) -> None:
        """Save a screenshot."""
        picture.write_bytes(base64.b64decode(self.call("Page.captureScreenshot")["data"]))


@contextlib.contextmanager
def tab(address: str, size: str = "1400,1000") -> Iterator[Tab]:
    """Keep a page open during the block."""
    with tempfile.TemporaryDirectory() as home:
        argv = (*_command(home, size, {}), "--remote-debugging-pipe")
        pipes = 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1'  # Chromium uses descriptors 3 and 4
        with subprocess.Popen(
            ("sh", "-c", pipes, "sh", *argv), stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as process:
            assert process.stdin is not None and process.stdout is not None
            browser = Tab(process.stdin, process.stdout)
            target = browser.call("Target.createTarget", url=address)["targetId"]
            session = browser.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
            yield dataclasses.replace(browser, session=session)
            browser.call("Browser.close")
