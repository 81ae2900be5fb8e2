"""A test client that runs on one of the cluster's machines.

cluster_user.py web URL [TIMEOUT]
cluster_user.py api [ADDRESS PORT [TIMEOUT]]

`web` sends 20 requests per second to a Service, each on a new connection. `api` creates ten ConfigMaps per
second through the local load balancer or another address. On SIGTERM the client prints its results as JSON.
"""

import base64
import http.client
import json
import re
import signal
import socket
import ssl
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Callable

KUBECONFIG = "/etc/kubernetes/admin.conf"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
TIMEOUT = 2.0


def repeat(use: Callable[[int], None], pause: float) -> dict[str, object]:
    """Send requests until SIGTERM. Return the successes, the failures and the longest gap."""
    over: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: over.append(number))
    good: list[int] = []
    failed: list[str] = []
    gap, at, last, number = 0.0, "", time.monotonic(), 0
    while not over:
        number += 1
        try:
            use(number)
        except (OSError, http.client.HTTPException) as error:
            failed.append(f"{time.strftime('%H:%M:%S')} {error}")
        else:
            good.append(number)
            now = time.monotonic()
            if now - last > gap:
                gap, at = now - last, time.strftime("%H:%M:%S")
            last = now
        time.sleep(pause)
    return {"good": good, "failed": failed, "gap": max(gap, time.monotonic() - last), "gap_ended": at}


def ask_web(url: str, timeout: str | float = TIMEOUT) -> Callable[[int], None]:
    """The request is built only once, because processor time is scarce on an emulated CPU."""
    parts = urllib.parse.urlsplit(url)
    server = (parts.hostname, parts.port or 80)
    request = (
        f"GET {parts.path or '/'} HTTP/1.1\r\nHost: {parts.netloc}\r\nConnection: close\r\n\r\n".encode()
    )

    def use(number: int) -> None:
        with socket.create_connection(server, float(timeout)) as connection:
            connection.sendall(request)
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                response.read()
        if response.status != http.client.OK:
            raise OSError(f"unexpected status {response.status}")

    return use


def write_through_api(
    address: str = "127.0.0.1", port: str = "8443", timeout: str | float = TIMEOUT
) -> Callable[[int], None]:
    with open(KUBECONFIG) as file:  # noqa: PTH123
        found = dict(re.findall(r"([a-z-]+-data): (\S+)", file.read()))
    data = {name: base64.b64decode(value).decode() for name, value in found.items()}
    context = ssl.create_default_context(cadata=data["certificate-authority-data"])
    with tempfile.NamedTemporaryFile("w") as pair:
        pair.write(data["client-certificate-data"] + data["client-key-data"])
        pair.flush()
        context.load_cert_chain(pair.name)

    def use(number: int) -> None:
        connection = http.client.HTTPSConnection(address, int(port), timeout=float(timeout), context=context)
        try:
            body = json.dumps({"metadata": {"name": f"written-{number}", "labels": {"by": "user"}}})
            connection.request("POST", CONFIG_MAPS, body, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            if answer.status != http.client.CREATED:
                raise OSError(f"{answer.status} {answer.read(200)!r}")
            answer.read()
        finally:
            connection.close()

    return use


if __name__ == "__main__":
    kind, *rest = sys.argv[1:]
    seen = repeat(ask_web(*rest), 0.05) if kind == "web" else repeat(write_through_api(*rest), 0.1)
    print(json.dumps(seen))
