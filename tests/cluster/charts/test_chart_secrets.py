"""Secret values stay secret, and generated values stay the same wherever they occur."""

from __future__ import annotations

import base64
import datetime
import hashlib
import json
import random
import string
from typing import Any

import bcrypt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from pytest import MonkeyPatch

from kubeboot.base import errors
from kubeboot.cluster.charts import chart_secrets
from kubeboot.kube.clients.api import Object
from tests.every import every
from tests.fakes.charts import Values, a_deployment, an_object, import_shop, objects_of, use_chart


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def htpasswd(password: str) -> str:
    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(4)).decode()


def database(password: str, host: str = "db", other: str = "fixed") -> list[Object]:
    """Return objects with one password in every form that charts use, and another only in a URL."""
    texts = {
        "password": password,
        "url": f"postgres://shop:{password}@{host}/shop",
        "cache": f"redis://shop:{other}@{host}/0",
        "config": f"host: {host}\npassword: {password}\n",
    }
    secret = an_object("v1", "Secret", "db", data={name: b64(text) for name, text in texts.items()})
    checksums = {"checksum/password": sha256(password), "example.org/secret-hash": sha256(json.dumps(secret))}
    return [secret, a_deployment(checksums, env=[{"name": "PASSWORD", "value": password}])]


def test_a_password_can_be_an_option(monkeypatch: MonkeyPatch) -> None:
    use_chart(monkeypatch, lambda values: database(values["word"]), {"word": "initial"})
    done = import_shop("word")
    found = objects_of(done, word="hunter2")
    assert found["Secret/db"]["data"] == database("hunter2")[0]["data"]
    assert "hunter2" not in str(found["Deployment/web"]["spec"]["template"]["metadata"])
    assert done.addon.shown_options({"word": "hunter2"}) == {"word": "***"}
    assert {path.stat().st_mode & 0o777 for path in done.directory.iterdir()} == {0o600}


@every("seed", range(12))
def test_a_generated_password_is_kept_wherever_it_occurs(monkeypatch: MonkeyPatch, seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311
    letters = (string.ascii_letters, string.digits, string.ascii_letters + string.punctuation)[seed % 3]

    def imported(host: str, *options: str) -> dict[str, Any]:
        def chart(values: Values) -> list[Object]:
            return database("".join(draw.choices(letters, k=12)), values["host"], draw.randbytes(8).hex())

        use_chart(monkeypatch, chart, {"host": host})
        return objects_of(import_shop(*options, directory=str(seed)))

    first = imported("db")
    assert imported("db") == first
    password, cache = (
        base64.b64decode(first["Secret/db"]["data"][key]).decode() for key in ("password", "cache")
    )
    moved = imported("moved.example.org", *(("host",) if seed % 2 else ()))
    secret, workload = database(password, "moved.example.org", cache[13:29])
    assert moved["Secret/db"]["data"] == secret["data"]
    pod = moved["Deployment/web"]["spec"]["template"]
    assert pod["spec"] == workload["spec"]["template"]["spec"]
    assert pod["metadata"] != first["Deployment/web"]["spec"]["template"]["metadata"]


def test_the_template_names_the_other_objects_with_a_generated_secret(monkeypatch: MonkeyPatch) -> None:
    def chart(values: Values) -> list[Object]:
        places = {"a": "cookie", "b": "ca.crt"}
        return [
            an_object("v1", "ConfigMap", name, data={key: htpasswd("")[-12:]}) for name, key in places.items()
        ]

    use_chart(monkeypatch, chart, {})
    assert chart_secrets.marked(import_shop().addon.template) == ["ConfigMap shop/a"]


def test_a_salted_hash_matches_the_current_password(monkeypatch: MonkeyPatch) -> None:
    def chart(values: Values) -> list[Object]:
        password = values["password"] or htpasswd("")[-12:]
        return [an_object("v1", "Secret", "a", stringData={"password": password, "hash": htpasswd(password)})]

    for password in ("", "", "given", "changed"):
        use_chart(monkeypatch, chart, {"password": password})
        data = objects_of(import_shop())["Secret/a"]["stringData"]
        assert bcrypt.checkpw(data["password"].encode(), data["hash"].encode())
    with pytest.raises(errors.ConfigInvalid, match="salted hash"):
        import_shop("password")


def with_certificates(values: Values) -> list[Object]:
    authority, end = Ed25519PrivateKey.generate(), datetime.datetime(2040, 1, 2)

    def pem(key: Ed25519PrivateKey) -> str:
        return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()

    def secret(name: str, subject: str, key: Ed25519PrivateKey) -> Object:
        names = map(x509.Name.from_rfc4514_string, ("CN=ca", f"CN={subject}"))
        signed = x509.CertificateBuilder(*names, key.public_key(), 1, end, end).sign(authority, None)
        data = {"tls.crt": b64(signed.public_bytes(Encoding.PEM).decode()), "tls.key": b64(pem(key))}
        return an_object("v1", "Secret", name, data=data)

    signing = an_object("v1", "Secret", "signing", stringData={"key": pem(Ed25519PrivateKey.generate())})
    relay = [secret("relay", values["host"], Ed25519PrivateKey.generate())] if values["relay"] else []
    return [secret("ca", "ca", authority), signing, *relay]


def test_a_new_import_renews_certificates_and_reports_it(monkeypatch: MonkeyPatch) -> None:
    use_chart(monkeypatch, with_certificates, {"relay": False})
    done = import_shop()
    first = objects_of(done)
    assert "Secret shop/ca has a generated certificate that expires on 2040-01-02" in done.notes
    (done.directory / "objects.yaml.j2").chmod(0o644)
    done = import_shop()
    assert done.notes[-1].startswith("Secret shop/ca has a new certificate and key")
    assert objects_of(done)["Secret/ca"]["data"].items().isdisjoint(first["Secret/ca"]["data"].items())
    assert objects_of(done)["Secret/signing"] == first["Secret/signing"]
    assert (done.directory / "objects.yaml.j2").stat().st_mode & 0o777 == 0o600


def test_an_option_can_add_a_certificate_signed_by_the_same_ca(monkeypatch: MonkeyPatch) -> None:
    use_chart(monkeypatch, with_certificates, {"relay": False, "host": "relay"})
    done = import_shop("relay")
    without, found = objects_of(done), objects_of(done, relay=True)
    assert "Secret/relay" not in without and without["Secret/ca"] == found["Secret/ca"]
    ca, relay = (
        x509.load_pem_x509_certificate(base64.b64decode(found[f"Secret/{name}"]["data"]["tls.crt"]))
        for name in ("ca", "relay")
    )
    relay.verify_directly_issued_by(ca)
    with pytest.raises(errors.ConfigInvalid, match="changes the names in a certificate"):
        import_shop("relay", "host")
