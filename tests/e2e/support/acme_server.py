"""Pebble, the Let's Encrypt test server, and a DNS server that resolves every name to one address.

Both run outside the cluster.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import json
import ssl
import urllib.request
from collections.abc import Iterator, Mapping
from pathlib import Path

from kubeboot.pki import build as pki
from kubeboot.pki import profiles
from tests.e2e.support import bare, component_programs

PEBBLE = "github.com/letsencrypt/pebble/v2/cmd"


@dataclasses.dataclass(frozen=True)
class Acme:
    """The ACME server and the DNS server, listening on this address of the test host."""

    address: str
    authority: pki.KeyPair
    port: int = dataclasses.field(default_factory=bare.free_port)
    management: int = dataclasses.field(default_factory=bare.free_port)
    dns: int = dataclasses.field(default_factory=bare.free_port)

    @property
    def options(self) -> Mapping[str, str]:
        """Return the options for the `cert-manager` addon."""
        trusted = base64.b64encode(self.authority.certificate).decode()
        directory = f"https://{self.address}:{self.port}/dir"
        return {"email": "you@example.com", "acmeServer": directory, "acmeAuthority": trusted}

    def root(self) -> bytes:
        """Return the certificate of the CA that signs the ordered certificates. It changes at each start."""
        context = ssl.create_default_context(cadata=self.authority.certificate.decode())
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        address = f"https://{self.address}:{self.management}/roots/0"
        with urllib.request.build_opener(*handlers).open(address, timeout=10) as answer:
            return bytes(answer.read())


@contextlib.contextmanager
def running(address: str, place: str, home: Path) -> Iterator[Acme]:
    """Run both servers during the block. All names resolve to `place`, and `home` holds the files."""
    programs = component_programs.build(
        "pebble", **{name: f"{PEBBLE}/{name}" for name in ("pebble", "pebble-challtestsrv")}
    )
    acme = Acme(address, bare.authority("acme"))
    pair = bare.issue(acme.authority, profiles.Profile("server", usages=profiles.SERVER, names=(address,)))
    settings = {
        "listenAddress": f"{address}:{acme.port}",
        "managementListenAddress": f"{address}:{acme.management}",
        "certificate": "acme.crt",
        "privateKey": "acme.key",
        "httpPort": 80,
    }
    files = {"acme.crt": pair.certificate, "acme.key": pair.key}
    files["acme.json"] = json.dumps({"pebble": settings}).encode()
    for name, data in files.items():
        (home / name).write_bytes(data)
    names = f"-dnsserver={address}:{acme.dns}"
    unused = ("-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01=", "-doh=")
    dns = [str(programs / "pebble-challtestsrv"), names, f"-defaultIPv4={place}", *unused]
    server = [str(programs / "pebble"), "-config=acme.json", names]
    with (
        bare.process([*dns, f"-management=127.0.0.1:{bare.free_port()}"], home),
        bare.process(server, home),
    ):
        yield acme
