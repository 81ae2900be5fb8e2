"""An OIDC issuer on a control plane's loopback address, and kubeconfigs that log in through it."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from kubeboot.base import yaml_text
from kubeboot.config.spec import API_VERSION
from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.kube import ADMIN
from tests.fakes import tls

HOME, PORT, UNIT = "/opt/issuer", 5556, "issuer"
URL = f"https://127.0.0.1:{PORT}"
_PROTOCOL = "client.authentication.k8s.io/v1"
_CURL_OPTIONS = ("--silent", "--fail", "--cacert", f"{HOME}/ca.crt")


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Issuer:
    """Publishes a discovery document and a signing key, and hands out the tokens that a test defines."""

    def __init__(self, machine: Machine) -> None:
        self._machine, self._key = machine, rsa.generate_private_key(65537, 2048)
        self._authority = tls.authority("issuer-ca")

    def start(self) -> None:
        machine, server = self._machine, tls.issued(self._authority, "issuer", "127.0.0.1")
        modulus = self._key.public_key().public_numbers().n.to_bytes(256)
        self._publish(".well-known/openid-configuration", {"issuer": URL, "jwks_uri": f"{URL}/keys"})
        self._publish("keys", {"keys": [{"kty": "RSA", "n": _encode(modulus), "e": "AQAB"}]})
        machine.put(f"{HOME}/ca.crt", self._authority.certificate)
        machine.put(f"{HOME}/server.pem", server.certificate + server.key)
        machine.put(f"{HOME}/server.py", Path(__file__).with_name("file_server.py").read_bytes())
        program = ("python3", f"{HOME}/server.py", str(PORT), f"{HOME}/server.pem", f"{HOME}/public")
        machine.run("systemd-run", "--unit", UNIT, *program)
        eventually(
            "the issuer", 30, lambda: machine.run("curl", *_CURL_OPTIONS, f"{URL}/keys", check=False).out
        )

    def cluster_file(self, **fields: str) -> bytes:
        """Return a Cluster file with this issuer."""
        authority = self._authority.certificate.decode()
        issuer = {"issuerURL": URL, "audiences": ["kubernetes"], "certificateAuthority": authority, **fields}
        return yaml_text.dump({"apiVersion": API_VERSION, "kind": "Cluster", "oidc": [issuer]}).encode()

    def login(self, name: str, **claims: Any) -> str:
        """Return the flag for a kubeconfig whose plugin fetches an ID token with these claims."""
        token = self._sign(
            {"iss": URL, "aud": "kubernetes", "sub": name, "exp": int(time.time()) + 3600, **claims}
        )
        self._publish(name, {"apiVersion": _PROTOCOL, "kind": "ExecCredential", "status": {"token": token}})
        plugin = {"command": "curl", "args": [*_CURL_OPTIONS, f"{URL}/{name}"], "interactiveMode": "Never"}
        config = yaml_text.load(self._machine.run("cat", ADMIN).out)
        config["users"][0]["user"] = {"exec": {"apiVersion": _PROTOCOL, **plugin}}
        self._machine.put(f"{HOME}/{name}.conf", yaml_text.dump(config).encode())
        return f"--kubeconfig={HOME}/{name}.conf"

    def _sign(self, claims: Mapping[str, Any]) -> str:
        signed = ".".join(_encode(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
        return f"{signed}.{_encode(self._key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))}"

    def _publish(self, path: str, document: Mapping[str, Any]) -> None:
        self._machine.put(f"{HOME}/public/{path}", json.dumps(document).encode())
