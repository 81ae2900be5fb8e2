"""The upload script signs requests as Amazon's published example does.

The example is "PUT Object" in the Amazon S3 API Reference, "Signature Calculations for the Authorization
Header: Transferring Payload in a Single Chunk":
https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from kubeboot.base import templating
from tests.fakes import s3

pytestmark = pytest.mark.needs("linux")

KEY, SECRET = "AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
PATH, BODY = "/test%24file.text", b"Welcome to Amazon S3."
HEADERS = {
    "date": "Fri, 24 May 2013 00:00:00 GMT",
    "host": "examplebucket.s3.amazonaws.com",
    "x-amz-content-sha256": "44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072",
    "x-amz-date": "20130524T000000Z",
    "x-amz-storage-class": "REDUCED_REDUNDANCY",
}
AUTHORIZATION = (
    "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,"
    "SignedHeaders=date;host;x-amz-content-sha256;x-amz-date;x-amz-storage-class,"
    "Signature=98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd"
)
FAKE_CURL = """curl() { cat >sent; printf '%s\\n' "$@" >>sent; printf '\\n200'; }"""


@pytest.fixture(autouse=True)
def _account(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name, value in (("KEY", KEY), ("SECRET", SECRET), ("REGION", "us-east-1")):
        monkeypatch.setattr(s3, name, value)


def run(command: str, *arguments: str, secret: str = SECRET, token: str = "") -> str:
    lines = (
        f"aws_access_key_id = {KEY}",
        f"aws_secret_access_key = {secret}",
        f"aws_session_token = {token}",
    )
    Path("credentials").write_text("\n".join(lines))
    server = {"url": "https://s3.invalid/bucket", "host": "s3.invalid", "path": "/bucket", "ca": ""}
    script = templating.template(
        "etcd/upload.sh.j2", s3={**server, "region": "us-east-1", "credentials": "credentials"}
    )
    argv = ("sh", "-euc", f"{script}\n{FAKE_CURL}\n{command}", "sh", *arguments)
    return subprocess.run(argv, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def test_the_script_computes_the_published_signature() -> None:
    names, lines = ";".join(HEADERS), (f"{name}:{value}" for name, value in HEADERS.items())
    request = "\n".join(("PUT", PATH, "", *lines, "", names, HEADERS["x-amz-content-sha256"]))
    command = f'profile=$(read_profile) id={KEY} time={HEADERS["x-amz-date"]}; sign "$1" "$2"'
    assert run(command, names, request).replace(", ", ",") == AUTHORIZATION


def test_the_fake_server_accepts_exactly_the_published_request() -> None:
    headers = {**HEADERS, "authorization": AUTHORIZATION}
    assert s3.refusal("PUT", PATH, headers, BODY) is None
    assert s3.refusal("PUT", f"{PATH}2", headers, BODY) == "SignatureDoesNotMatch"


@pytest.mark.parametrize(("secret", "token"), [(SECRET, ""), (SECRET, "Fwo/+="), (2 * SECRET, "")])
def test_that_server_accepts_the_scripts_upload(
    monkeypatch: pytest.MonkeyPatch, secret: str, token: str
) -> None:
    """HMAC treats a key of more than 64 bytes differently."""
    monkeypatch.setattr(s3, "SECRET", secret)
    Path("etcd.db").write_bytes(BODY)
    run("state=. directory=. made=etcd.db; upload", secret=secret, token=token)
    sent = Path("sent").read_text()
    url = urlsplit(sent.splitlines()[-1])
    headers = dict(re.findall(r'^(?:header = ")?([\w-]+): ([^"\n]*)', sent, re.MULTILINE))
    assert s3.refusal("PUT", url.path, {**headers, "host": url.netloc}, BODY) is None
    assert ("x-amz-security-token" in headers["Authorization"]) == bool(token)
