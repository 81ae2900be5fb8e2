"""Enable addons on a lab cluster, and open their pages."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import IO, Any
from urllib.parse import quote, urljoin

from tests.e2e.support.browser import Visit, visit
from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.kube import kubectl

_METRICS = "/api/v1/namespaces/monitoring/services/victoria-metrics:8428/proxy/api/v1/query?query="


def enable(cp: Machine, name: str, *options: str) -> Any:
    """Enable an addon, and return the command's JSON result."""
    return json.loads(
        cp.run("kubeboot", "addon", "enable", name, *options, "-o", "json").out.splitlines()[-1]
    )


def disable(cp: Machine, name: str, *options: str) -> str:
    """Disable an addon, and return the command's messages."""
    return cp.run("kubeboot", "addon", "disable", name, *options).err


def enabled(cp: Machine) -> list[str]:
    rows = map(str.split, cp.run("kubeboot", "addon", "list").out.splitlines())
    return [row[0] for row in rows if row[1:2] == ["enabled"]]


def free_addresses(cp: Machine) -> str:
    """Return an unused address range in the machines' network."""
    network = cp.address.rpartition(".")[0]
    return f"{network}.200-{network}.209"


def copy_files(cp: Machine, addon: Path) -> None:
    """Copy an addon's directory to /root/addons on the machine."""
    for path in addon.iterdir():
        cp.put(f"/root/addons/{addon.name}/{path.name}", path.read_bytes())


def cluster_objects(cp: Machine) -> set[str]:
    """Return all cluster-scoped objects, except transient ones."""
    kinds = kubectl(cp, "api-resources", "--namespaced=false", "--verbs=list", "-o", "name").split()
    kept = [kind for kind in kinds if not kind.startswith(("certificatesigning", "componentstatuses"))]
    return set(kubectl(cp, "get", ",".join(kept), "-o", "name", "--ignore-not-found").split())


@contextlib.contextmanager
def same_objects(cp: Machine, before: set[str] | None = None) -> Iterator[None]:
    """Assert that the cluster-scoped objects after the block are those from before."""
    before = before or cluster_objects(cp)
    yield
    with contextlib.suppress(AssertionError):  # the assertion below shows the difference
        eventually("the same objects", 60, lambda: cluster_objects(cp) == before)
    assert cluster_objects(cp) == before


def count_series(cp: Machine, query: str) -> int:
    """Return how many series the monitoring addon finds for a query."""
    return len(json.loads(kubectl(cp, "get", "--raw", _METRICS + quote(query)))["data"]["result"])


def await_scrapes(cp: Machine, machines: int) -> None:
    """Wait until monitoring reaches the node exporters of this many machines, and all its other targets."""
    eventually("all machines", 180, lambda: count_series(cp, 'up{job=~".*node-exporter.*"} == 1') == machines)
    eventually("all targets", 120, lambda: count_series(cp, "up == 0") == 0)


@dataclasses.dataclass(frozen=True)
class Page:
    """An addon's web page, opened on the test host. `start`: the URL that kubeboot prints.

    That URL admits one browser, so each new browser runs the command `again`.
    """

    start: str
    opener: urllib.request.OpenerDirector
    again: Callable[[], contextlib.AbstractContextManager[IO[str]]] | None = None

    def get(self, path: str) -> str:
        """Fetch another path in the session of the opened page."""
        with self.opener.open(urljoin(self.start, path), timeout=20) as answer:
            return str(answer.read().decode())

    def shows(self, part: str, *words: str) -> None:
        """Wait until a browser shows these words in this part of the page, and assert no console errors."""
        seen: list[Visit] = []

        def is_complete() -> bool:
            assert self.again is not None
            with tempfile.TemporaryDirectory() as directory, self.again() as output:
                seen.append(visit(f"{output.readline().strip()}{part}", Path(directory) / "page.png"))
            return all(word in seen[-1].html for word in words)

        eventually(f"{part} with {words}", 120, is_complete)
        assert seen[-1].errors == ()


def panels(page: Page) -> Iterator[Mapping[str, Any]]:
    """Yield the panels of all dashboards."""
    for dashboard in json.loads(page.get("/vmui/custom-dashboards"))["dashboardsSettings"]:
        for row in dashboard["rows"]:
            yield from row["panels"]


@contextlib.contextmanager
def opening(name: str, cp: Machine) -> Iterator[IO[str]]:
    """Run `kubeboot open` during the block, and yield its output."""
    with tempfile.NamedTemporaryFile(buffering=0) as kubeconfig:
        kubeconfig.write(cp.run("kubeboot", "kubeconfig").out.encode())
        with subprocess.Popen(
            (sys.executable, "-m", "kubeboot", "open", name, "--no-browser", "--kubeconfig", kubeconfig.name),
            stdout=subprocess.PIPE,
            text=True,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a background job ignores it
        ) as process:
            try:
                assert process.stdout is not None
                yield process.stdout
                process.send_signal(signal.SIGINT)
                process.wait(30)
            finally:
                process.kill()
        assert process.returncode == 0


@contextlib.contextmanager
def opened(name: str, cp: Machine) -> Iterator[Page]:
    """Yield an addon's page in a session with cookies."""
    handlers = (urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    with opening(name, cp) as output:
        page = Page(
            output.readline().strip(), urllib.request.build_opener(*handlers), lambda: opening(name, cp)
        )
        page.get("")
        yield page
