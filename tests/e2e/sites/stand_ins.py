"""Runs the stand-ins on one machine of a lab, under upstream's own host names.

Machines find them by /etc/hosts and trust their CA in the system's store, so kubeboot runs there without any
configuration. The registries are Debian's docker-registry; all but one demand a token.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

from lablib import lock, machine_state

from tests.e2e.sites import content, server
from tests.e2e.sites.identity import SERVICE, Identity
from tests.e2e.support.harness import Lab, Machine

HOME = "/root/stand-ins"
DOCKER_HUB, SECOND_SOURCE = "registry-1.docker.io", "public.ecr.aws"
_SHARED = "stand-ins"
_MARK = "# stand-in"


@dataclasses.dataclass(frozen=True)
class Registry:
    """One docker-registry. It listens on an address of its own, which ends with `octet`."""

    name: str
    octet: int
    hosts: tuple[str, ...]
    needs_token: bool


REGISTRIES = (
    Registry("with-tokens", 201, (DOCKER_HUB, SECOND_SOURCE, "ghcr.io", "quay.io"), needs_token=True),
    Registry("anonymous", 202, ("us-west2-docker.pkg.dev",), needs_token=False),
)


@dataclasses.dataclass(frozen=True)
class Request:
    """A request to a web server among the stand-ins. `size`: the bytes of a file or layer that it sent."""

    client: str
    url: str
    size: int


@dataclasses.dataclass(frozen=True)
class StandIns:
    """Their machine and CA, the address of each host, and the directory of kubeboot's code."""

    machine: Machine
    ca: bytes
    addresses: Mapping[str, str]
    code: Path

    @classmethod
    def start(cls, lab: Lab, machine: Machine, locked: lock.Lock) -> StandIns:
        """Serve the artifacts of this lock until the machine is removed."""
        shared = machine_state.directory(lab.name) / "share" / _SHARED
        shutil.copytree(content.published(locked), shared, copy_function=_link_or_copy)
        shutil.copy(content.registry_program(locked), shared)
        network, identity = machine.address.rpartition(".")[0], Identity.new()
        addresses = dict.fromkeys(server.HOSTS, machine.address)
        addresses |= {host: f"{network}.{each.octet}" for each in REGISTRIES for host in each.hosts}
        root = f"{machine_state.SHARE}/{_SHARED}"
        tokens = {f"repository:{name}:pull": identity.pull_token(name) for name in _repositories(shared)}
        settings = {"own": machine.address, "addresses": addresses, "content": root, "tokens": tokens}
        machine.put(f"{HOME}/settings.json", json.dumps(settings).encode())
        machine.put(f"{HOME}/server.pem", identity.server(addresses))
        machine.put(f"{HOME}/ca.pem", identity.ca)
        machine.put(f"{HOME}/server.py", Path(server.__file__).read_bytes())
        machine.run("systemd-run", "--unit", "sites", "python3", f"{HOME}/server.py", HOME)
        for each in REGISTRIES:
            address, config = addresses[each.hosts[0]], f"{HOME}/{each.name}.json"
            machine.put(config, json.dumps(_configuration(each, address, root)).encode())
            machine.run("ip", "address", "add", f"{address}/24", "dev", "eth1")
            machine.run("systemd-run", "--unit", each.name, f"{root}/docker-registry", "serve", config)
        listening = f'[ "$(ss -Hltn sport = :443 | wc -l)" = {1 + len(REGISTRIES)} ]'
        machine.run("timeout", "60", "sh", "-c", f"until {listening}; do sleep 0.1; done")
        return cls(machine, identity.ca, addresses, _without_known_checksums(shared.parent))

    def connect(self, machine: Machine) -> None:
        """Make a machine reach the stand-ins as upstream, and remove its configuration of a bundle."""
        machine.put("/usr/local/share/ca-certificates/stand-ins.crt", self.ca)
        machine.run("sh", "-ec", "update-ca-certificates; rm /etc/kubeboot/cluster.yaml")
        self.limit(machine)

    def limit(self, machine: Machine, *registries: str) -> None:
        """Exactly these registries answer this machine with 429 Too Many Requests."""
        addresses = {**self.addresses, **dict.fromkeys(registries, self.machine.address)}
        own = [line for line in machine.run("cat", "/etc/hosts").out.splitlines() if _MARK not in line]
        lines = (*own, *(f"{address} {host} {_MARK}" for host, address in addresses.items()))
        machine.put("/etc/hosts", "".join(f"{line}\n" for line in lines).encode())

    @contextlib.contextmanager
    def tampering(self, pattern: str) -> Iterator[None]:
        """Serve other bytes for the matching files. They are renamed, because they are links to the cache."""
        files = (self.code.parent / _SHARED / "files").rglob(pattern)
        originals = {path: path.with_suffix(".original") for path in files}
        assert originals
        for path, original in originals.items():
            path.rename(original)
            path.write_bytes(b"tampered")
        try:
            yield
        finally:
            for path, original in originals.items():
                original.replace(path)

    def workstation(self, directory: Path) -> dict[str, str]:
        """The environment in which kubeboot on this computer reaches the stand-ins, through their proxy."""
        (directory / "ca.pem").write_bytes(self.ca)
        proxy = f"http://{self.machine.address}:{server.PROXY_PORT}"
        network = {"HTTPS_PROXY": proxy, "https_proxy": proxy, "SSL_CERT_FILE": str(directory / "ca.pem")}
        return {**network, "PYTHONPATH": str(self.code), "PYTHONSAFEPATH": "1"}

    def requests(self, client: Machine) -> list[Request]:
        """What this machine has asked for. The workstation's requests come from the proxy's machine."""
        lines = self.machine.run("cat", f"{HOME}/requests.jsonl").out.splitlines()
        return [each for line in lines if (each := Request(**json.loads(line))).client == client.address]

    def megabytes(self, client: Machine) -> float:
        """How much this machine has downloaded."""
        return sum(request.size for request in self.requests(client)) / 1e6

    def stop(self) -> None:
        """Nothing answers any more."""
        self.machine.run("systemctl", "stop", "sites", *(each.name for each in REGISTRIES))


def _without_known_checksums(share: Path) -> Path:
    """Empty `known:` in the lab's copy of kubeboot: with upstream's checksums it refuses the lab's builds."""
    [path] = share.glob("kubeboot-*/kubeboot/artifacts/lock.yaml")
    path.write_text(path.read_text().partition("\nknown:")[0] + "\nknown: {}\n")
    return path.parents[2]


def _configuration(registry: Registry, address: str, root: str) -> dict[str, object]:
    """A read-only registry that redirects to a storage service for layers."""
    token = {
        "realm": f"https://{server.TOKEN_SERVER}/token",
        "service": SERVICE,
        "issuer": SERVICE,
        "rootcertbundle": f"{HOME}/ca.pem",
    }
    redirect = {"name": "redirect", "options": {"baseurl": "https://production.cloudflare.docker.com"}}
    maintenance = {"readonly": {"enabled": True}, "uploadpurging": {"enabled": False}}
    pem = f"{HOME}/server.pem"
    return {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": f"{root}/registry"}, "maintenance": maintenance},
        "middleware": {"storage": [redirect]},
        "http": {"addr": f"{address}:443", "tls": {"certificate": pem, "key": pem}},
        **({"auth": {"token": token}} if registry.needs_token else {}),
    }


def _repositories(shared: Path) -> list[str]:
    root = next(shared.glob("registry/**/repositories"))
    return [str(each.parent.relative_to(root)) for each in root.rglob("_manifests")]


def _link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)
