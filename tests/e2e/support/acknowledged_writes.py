"""A writer that creates ConfigMaps through every API server, and records which ones were acknowledged.

It runs on the test host, so that it outlives every machine and needs no load balancer.
"""

from __future__ import annotations

import base64
import dataclasses
import functools
import http.client
import json
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import yaml

from kubeboot.base.paths import ADMIN_CONF
from tests.e2e.support.harness import Machine, eventually, repeatedly

_CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
_UNAVAILABLE = (OSError, ValueError, http.client.HTTPException)


@dataclasses.dataclass(frozen=True)
class Writer:
    """`acknowledged` maps the name of each confirmed ConfigMap to the machine that confirmed it."""

    context: ssl.SSLContext
    acknowledged: dict[str, str] = dataclasses.field(default_factory=dict)

    def write(self, machine: Machine) -> None:
        """Try one write through this machine's API server."""
        with suppress(*_UNAVAILABLE):
            created = self._ask(machine, "POST", {"metadata": {"generateName": "acknowledged-"}}, 5)
            self.acknowledged[created["metadata"]["name"]] = machine.name

    def await_writes(self, machine: Machine, count: int = 5, seconds: float = 180) -> None:
        """Wait until this machine has acknowledged `count` further writes."""
        before = self._count(machine)
        eventually(f"writes through {machine.name}", seconds, lambda: self._count(machine) >= before + count)

    def require_stored(self, *machines: Machine, seconds: float = 120) -> None:
        """Assert that each of these API servers has every write that was acknowledged so far."""
        expected = set(self.acknowledged.copy())
        assert expected, "no write was acknowledged"
        for machine in machines:
            stored: set[str] = set()
            eventually(f"a list from {machine.name}", seconds, functools.partial(self._list, machine, stored))
            lost = expected - stored
            assert not lost, f"{machine.name} lacks {len(lost)} of {len(expected)} acknowledged writes"
        print(f"all {len(expected)} acknowledged writes are stored")

    def _count(self, machine: Machine) -> int:
        return list(self.acknowledged.copy().values()).count(machine.name)

    def _list(self, machine: Machine, into: set[str]) -> bool:
        try:
            into.update(each["metadata"]["name"] for each in self._ask(machine, "GET", None, 30)["items"])
        except _UNAVAILABLE:
            return False
        return True

    def _ask(self, machine: Machine, method: str, body: object, timeout: float) -> Any:
        connection = http.client.HTTPSConnection(machine.address, 6443, timeout=timeout, context=self.context)
        try:
            sent = None if body is None else json.dumps(body)
            connection.request(method, _CONFIG_MAPS, sent, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            if answer.status not in (200, 201):
                raise http.client.HTTPException(answer.status)
            return json.loads(answer.read())
        finally:
            connection.close()


@contextmanager
def writing(*machines: Machine, every: float = 1.0) -> Iterator[Writer]:
    """Write through each of these control planes during the block. The writer can verify afterwards.

    It uses the first machine's admin.conf as it is now, which a rotation of the cluster's CA invalidates.
    """
    writer = Writer(_admin_context(machines[0]))
    with ExitStack() as threads:
        for machine in machines:
            threads.enter_context(repeatedly(functools.partial(writer.write, machine), every))
        yield writer


def _admin_context(machine: Machine) -> ssl.SSLContext:
    config = yaml.safe_load(machine.run("cat", ADMIN_CONF).out)
    user, cluster = config["users"][0]["user"], config["clusters"][0]["cluster"]
    pair = (base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
    with tempfile.NamedTemporaryFile() as file:
        file.write(b"\n".join(pair))
        file.flush()
        context.load_cert_chain(file.name)
    return context
