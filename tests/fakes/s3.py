"""An S3-compatible server that verifies the signature of each upload and stores the object in a directory.

    python3 s3.py PORT DIRECTORY CERTIFICATE

listens on the loopback address. The file CERTIFICATE also contains the private key. The server runs on
machines that do not have kubeboot's libraries.
"""

from __future__ import annotations

import hashlib
import hmac
import http.server
import re
import ssl
import sys
from collections.abc import Mapping
from pathlib import Path

KEY, SECRET = "TESTKEY", 'not"a\\secret/+='
REGION = "eu-test-1"
CREDENTIALS = f"[default]\naws_access_key_id = {KEY}\naws_secret_access_key = {SECRET}\n"
_SIGNED = re.compile(
    r"AWS4-HMAC-SHA256 Credential=([^/]+)/(\d{8}/[^/]+/s3/aws4_request), ?"
    r"SignedHeaders=([^,]+), ?Signature=(\w+)"
)


def refusal(method: str, path: str, headers: Mapping[str, str], body: bytes) -> str | None:
    """Return the S3 error code for the request, or None if it has a valid Signature Version 4."""
    given = {name.lower(): value.strip() for name, value in headers.items()}
    found = _SIGNED.fullmatch(given.get("authorization", ""))
    if found is None:
        return "AccessDenied"
    key, scope, signed, signature = found.groups()
    digest = given.get("x-amz-content-sha256", "")
    if key != KEY:
        return "InvalidAccessKeyId"
    if digest != hashlib.sha256(body).hexdigest():
        return "XAmzContentSHA256Mismatch"
    if scope.split("/")[1] != REGION or "host" not in signed.split(";"):
        return "AuthorizationHeaderMalformed"
    lines = [f"{name}:{given.get(name, '')}" for name in signed.split(";")]
    request = "\n".join([method, path, "", *lines, "", signed, digest])
    text = "\n".join(
        ["AWS4-HMAC-SHA256", given.get("x-amz-date", ""), scope, hashlib.sha256(request.encode()).hexdigest()]
    )
    secret = f"AWS4{SECRET}".encode()
    for word in scope.split("/"):
        secret = hmac.digest(secret, word.encode(), "sha256")
    right = hmac.digest(secret, text.encode(), "sha256").hex()
    return None if hmac.compare_digest(right, signature) else "SignatureDoesNotMatch"


def error(code: str) -> bytes:
    """Return the body of an error response, which includes the access key ID as S3's does."""
    return f"<Error><Code>{code}</Code><AWSAccessKeyId>{KEY}</AWSAccessKeyId></Error>".encode()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    directory = Path()

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        code = refusal("PUT", self.path, dict(self.headers), body)
        if code is None:
            (self.directory / self.path.strip("/").replace("/", "_")).write_bytes(body)
        answer = error(code) if code else b""
        self.send_response(403 if code else 200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)


if __name__ == "__main__":
    _Handler.directory = Path(sys.argv[2])
    server = http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), _Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(sys.argv[3])
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()
