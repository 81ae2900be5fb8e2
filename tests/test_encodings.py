"""One rule turns a user's bytes into text, and nothing uses the locale's encoding, which may be ASCII."""

from __future__ import annotations

import ast
import io
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.artifacts import http, registry, signatures
from kubeboot.artifacts.lock import UserLock
from kubeboot.base import errors, user_files
from kubeboot.cli import backup_options, logins, secret_options
from kubeboot.cluster.charts import chart_values
from kubeboot.cluster.machine import cluster_access, user_kubeconfig
from kubeboot.config import loader
from kubeboot.operations.access import signing
from kubeboot.pki import pem
from tests.fakes.pki import authority

TOP = Path(__file__).parent.parent
ALWAYS_TEXT = ("read_text", "write_text", "TextIOWrapper", "FileHandler")
OWN_READERS = ("user_files.read_text", "secret_options.read_text", "read_text")
HAS_MODE = ("open", "fdopen", "makefile", "TemporaryFile", "NamedTemporaryFile")


def uses_locale(call: ast.Call) -> bool:
    """ruff's rule PLW1514 misses most of these calls, because it cannot infer that a value is a Path."""
    name = getattr(call.func, "attr", None) or getattr(call.func, "id", "")
    keywords = {each.arg: each.value for each in call.keywords}
    if "encoding" in keywords or ast.unparse(call.func) in OWN_READERS:
        return False
    if name in HAS_MODE:
        texts = (each.value for each in (*call.args, keywords.get("mode")) if isinstance(each, ast.Constant))
        mode = next((text for text in texts if re.fullmatch("[rwax][bt+]*", str(text))), None)
        return "b" not in mode if mode else ast.unparse(call.func) in ("open", "os.fdopen")
    flags = (keywords.get(flag) for flag in ("text", "universal_newlines"))
    return name in ALWAYS_TEXT or any(getattr(flag, "value", None) is True for flag in flags)


def calls_without_encoding(source: bytes) -> Iterator[ast.Call]:
    if re.search("|".join((*ALWAYS_TEXT, *HAS_MODE, "text=True", "universal_newlines")).encode(), source):
        calls = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call))
        yield from filter(uses_locale, calls)


@pytest.mark.parametrize("call", ["(a / b).read_text()", "open(a)", "a.open('a')", "run(a, text=True)"])
def test_a_missing_encoding_is_found(call: str) -> None:
    assert list(calls_without_encoding(call.encode()))


@pytest.mark.slow
def test_every_text_file_and_pipe_has_an_explicit_encoding() -> None:
    assert [
        f"{path.relative_to(TOP)}:{call.lineno}"
        for package in ("kubeboot", ".ci/packagelib")
        for path in (TOP / package).rglob("*.py")
        for call in calls_without_encoding(path.read_bytes())
    ] == []


@pytest.mark.slow
def test_shipped_files_are_read_in_an_ascii_locale() -> None:
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    program = "from kubeboot.config import addons; print(*addons.shipped())"
    names = subprocess.check_output((sys.executable, "-c", program), cwd=TOP, env=os.environ | ascii_only)
    assert b"gateway" in names.split()


MARKED = ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")
texts = st.text(st.characters(codec="utf-8", exclude_characters="\0\ufeff"))


@given(texts, st.sampled_from(MARKED))
def test_any_text_with_a_byte_order_mark_is_read(text: str, encoding: str) -> None:
    assert user_files.decode(f"\ufeff{text}".encode(encoding)) == text


@given(texts)
def test_any_utf_8_is_read(text: str) -> None:
    assert user_files.decode(text.encode()) == text


@given(st.text(st.characters(min_codepoint=1, max_codepoint=127), min_size=1), texts, st.sampled_from(MARKED))
def test_a_text_that_begins_with_ascii_needs_no_byte_order_mark(start: str, rest: str, encoding: str) -> None:
    assert user_files.decode((start + rest).encode(encoding)) == start + rest


@given(st.integers(1, 50), st.sampled_from("äéñß€"), st.sampled_from(["cp1252", "iso8859-15", "mac-roman"]))
def test_a_code_page_is_refused_with_its_line_and_without_content(line: int, letter: str, page: str) -> None:
    with pytest.raises(user_files.NotText, match=f"line {line} is not UTF-8 or UTF-16") as caught:
        user_files.decode(("secret\n" * (line - 1) + f"secret{letter}s").encode(page))
    assert "secret" not in str(caught.value)


@given(st.sampled_from([b"", b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf", b"\xff\xfe\0\0", b"\0"]), st.binary())
def test_any_bytes_are_text_or_get_the_message(mark: bytes, data: bytes) -> None:
    try:
        user_files.decode(mark + data).encode()
    except user_files.NotText as error:
        assert "iconv" in str(error)


HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
POLICY = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None}]\n"
PUBLIC_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
CA = authority()
OBJECT = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a, namespace: a}, data: {a: für}}\n"
LOGINS = json.dumps({"auths": {"r.example": {"username": "me", "password": "pw"}}})


def spec_with(fields: str):
    return loader.load(loader.Sources(texts=[("cluster.yaml", HEAD + fields)])).spec


def addon_template(file: Path) -> str:
    file.with_name("addon.yaml").write_text("title: an example\nquestion: {ask: Up, path: /version}\n")
    return (
        spec_with(f"addonTemplates: {{directory: {file.parents[1]}}}").addon_templates.inline["own"].objects
    )


KINDS: dict[str, tuple[str, Callable[[Path], object], object]] = {
    "cluster.yaml": (
        f"{HEAD}clusterName: prod\n",
        lambda file: loader.load(loader.Sources(files=[str(file)])).spec.cluster_name,
        "prod",
    ),
    "policy.yaml": (
        POLICY,
        lambda file: spec_with(f"audit: {{policyFile: {file}}}").audit.policy["kind"],
        "Policy",
    ),
    "etcd.yaml": (
        "metadata: {}\n",
        lambda file: spec_with(f"patches: {{directory: {file.parent}}}").patches.inline[0].patch,
        "metadata: {}\n",
    ),
    "objects.yaml.j2": (OBJECT, addon_template, OBJECT),
    "values.yaml": (
        "a: für\n",
        lambda file: chart_values.read_files([str(file)])[0].content,
        "a: für\n".encode(),
    ),
    "token": ("abc\n", lambda file: secret_options.read_text(str(file), "--token-file"), "abc\n"),
    "passphrase": ("für\r\n", lambda file: backup_options._read_passphrase_file(str(file)), "für"),
    "kubeconfig": (
        "current-context: für\n",
        lambda file: user_kubeconfig.load(str(file)).document["current-context"],
        "für",
    ),
    "client.key": (CA.key.decode(), lambda file: cluster_access.read_credential(str(file)), CA.key),
    "ca.key": (
        CA.key.decode(),
        lambda file: signing.read_signer(str(file.parent), CA.certificate).key,
        CA.key,
    ),
    "ca.crt": (
        f"# für\n{CA.certificate.decode()}",
        lambda file: (
            pem.certificates(CA.certificate)[0].public_bytes(Encoding.DER)
            in http._tls_context(str(file)).get_ca_certs(binary_form=True)
        ),
        True,
    ),
    "lock.yaml": ("format: 1\nfiles: {}\nimages: {}\n", lambda file: dict(UserLock(file).read().files), {}),
    "auth.json": (LOGINS, lambda file: registry.read(str(file)).logins["r.example"].password, "me:pw"),
    "bundle.pub": (f"{PUBLIC_KEY} für\n", lambda file: PUBLIC_KEY in signatures._allowed_signers(file), True),
}
"""For each kind of file: a valid text, how it is read, and the result."""


@pytest.mark.parametrize("name", KINDS)
def test_every_kind_of_file_follows_the_rule(name: str, tmp_path: Path) -> None:
    text, read, expected = KINDS[name]
    file = tmp_path / "own" / name
    file.parent.mkdir()
    file.touch(0o600)
    for encoding in ("utf-8", "utf-8-sig", "utf-16", *(() if name == "passphrase" else ("utf-16-le",))):
        file.write_bytes(text.encode(encoding))
        assert read(file) == expected, encoding
    file.write_bytes(f"\n# geheim für\n{text}".encode("cp1252"))
    with pytest.raises(errors.KubebootError) as caught:
        read(file)
    said = f"{caught.value.message} {caught.value.output}"
    assert str(file) in said and "geheim" not in said
    assert "line 2 is not UTF-8 or UTF-16 text" in said and "`iconv -f ENCODING -t UTF-8`" in said


def test_a_password_on_standard_input_is_utf_8(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = "für\r\n".encode("utf-8-sig") + "für\n".encode("cp1252")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(lines), encoding="ascii"))
    assert logins._read_line("the password") == "für"
    with pytest.raises(errors.UsageProblem, match="the password is not UTF-8"):
        logins._read_line("the password")
