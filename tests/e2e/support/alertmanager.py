"""Debian's Alertmanager on a lab machine, with a webhook that records its notifications."""

from __future__ import annotations

import dataclasses
import json
import time

from tests.e2e.support import debian_packages
from tests.e2e.support.harness import Machine, eventually

DEADLINE = 300
"""The seconds within which a failure or a repair must be notified."""
_PROGRAM = "prometheus-alertmanager"
_TEMPLATES = "usr/share/prometheus/alertmanager"
_LOG = "/root/notifications"
_CONFIG = b"""\
route: {receiver: webhook, group_by: [...], group_interval: 5s}
receivers:
- {name: webhook, webhook_configs: [{url: "http://127.0.0.1:9099"}]}
"""
_WEBHOOK = f"""\
import http.server

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open("{_LOG}", "ab") as log:
            log.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.end_headers()

http.server.HTTPServer(("127.0.0.1", 9099), Handler).serve_forever()
"""


@dataclasses.dataclass(frozen=True)
class Alertmanager:
    """A running Alertmanager. An alert is identified by its name and its Node, as in `DiskFull cp-1`."""

    machine: Machine

    @classmethod
    def start(cls, machine: Machine) -> Alertmanager:
        files = debian_packages.unpacked(_PROGRAM)
        program = (files / "usr/bin" / _PROGRAM).read_bytes()
        machine.run("install", "/dev/stdin", "/opt/alertmanager", stdin=program)
        for template in (files / _TEMPLATES).glob("*.tmpl"):
            machine.put(f"/{_TEMPLATES}/{template.name}", template.read_bytes())
        machine.put("/etc/prometheus/alertmanager.yml", _CONFIG)
        machine.put("/opt/webhook.py", _WEBHOOK.encode())
        machine.put(_LOG, b"")
        machine.run("systemd-run", "python3", "/opt/webhook.py")
        machine.run("systemd-run", "/opt/alertmanager", "--cluster.listen-address=")
        return cls(machine)

    @property
    def url(self) -> str:
        return f"http://{self.machine.address}:9093"

    def notified(self) -> dict[str, str]:
        """Return the last notified status of each alert: `firing` or `resolved`."""
        lines = self.machine.run("cat", _LOG).out.splitlines()
        return {
            f"{alert['labels']['alertname']} {alert['labels'].get('node', '')}".strip(): alert["status"]
            for line in lines
            for alert in json.loads(line)["alerts"]
        }

    def expect(self, status: str, *alerts: str) -> None:
        """Wait until each alert is notified with this status, and print how long that took."""
        began, missing = time.monotonic(), set(alerts)

        def have_arrived() -> bool:
            for alert, found in self.notified().items():
                if alert in missing and found == status:
                    missing.remove(alert)
                    print(f"{alert}: {status} after {time.monotonic() - began:.0f} s")
            return not missing

        eventually(f"{', '.join(alerts)} to be {status}", DEADLINE, have_arrived, every=3)
