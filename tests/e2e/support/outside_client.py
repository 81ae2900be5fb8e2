"""A client of the `web` Service that runs on the test host, so that it outlives every machine."""

from __future__ import annotations

import dataclasses
import http.client
import time

from tests.e2e.support import cluster_user
from tests.e2e.support.adoption import WEB_PORT
from tests.e2e.support.harness import Machine


@dataclasses.dataclass
class OutsideClient:
    """Sends each request to the first Node's port. Like a load balancer, it fails over to the other Nodes."""

    nodes: tuple[Machine, ...]
    answered: int = 0
    failed: list[str] = dataclasses.field(default_factory=list)
    _preferred: str = ""

    def request(self) -> None:
        errors = []
        for node in sorted(self.nodes, key=lambda node: node.name != self._preferred):
            try:
                cluster_user.ask_web(f"http://{node.address}:{WEB_PORT}/", timeout=5)(self.answered)
            except (OSError, http.client.HTTPException) as error:
                errors.append(f"{node.name}: {error}")
            else:
                self.answered += 1
                self._preferred = node.name
                return
        self.failed.append(f"{time.strftime('%H:%M:%S')} {errors}")

    def check(self) -> None:
        """Assert that requests were sent since the last check, and that all of them were answered."""
        answered, failed, self.answered, self.failed = self.answered, self.failed, 0, []
        print(f"Service: {answered} requests answered, {len(failed)} failed")
        assert answered > 20 and not failed, failed
