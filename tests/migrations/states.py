"""The state of a whole cluster in the data centre, in a form in which two clusters can be compared."""

from __future__ import annotations

import base64
import difflib
import functools
import json
import re
from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

from cryptography import x509

from kubeboot.engine import journal
from tests.fakes.datacentre import etcd
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.machine import Machine

State = dict[str, str]
"""The text of each file, unit, object and so on, by names like `w-1 file /etc/crictl.yaml`."""

_TRANSIENT = (
    "certificatesigningrequests", "endpoints", "events", "leases", "masterleases", "pods", "replicasets"
)  # fmt: skip
"""Resources whose names or contents depend on the order of events. Controllers or locks write them."""
_BOOKKEEPING = ("creationTimestamp", "generation", "managedFields", "resourceVersion", "uid")
_HISTORY = (journal.PATH, etcd.LOG, etcd.DATABASE)
_PEM = re.compile(r"-----BEGIN ([A-Z ]+)-----[^-]+-----END \1-----")
_ENCODED_PEM = re.compile(r"LS0tLS1CRUdJTi[\w+/=]+")
_RANDOM = re.compile(
    r'(kubeboot\.io/inputs"?: )\S+'  # It is a hash of files that include keys.
    r"|( secret: )\S{44}"
    r'|("node_uid": )"[^"]+"'
    r"|\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b"
)


class Tolerated(NamedTuple):
    """Regular expressions for the name of a part, and for a line that `differences` returns for it."""

    part: str
    line: str


def read(cluster: Cluster) -> State:
    """Return the state. Keys and the cluster's ID are masked, and a certificate is reduced to its claims."""
    parts = list(read_machines(cluster).items())
    for resource, table in cluster.store.tables.items():
        if resource not in _TRANSIENT:
            parts += ((f"{resource} {name}", _object(entry.obj)) for name, entry in table.items())
    return dict(parts)


def read_machines(cluster: Cluster) -> State:
    return {f"{name} {key}": text for name in cluster.names for key, text in _machine(cluster[name])}


def differences(has: State, wants: State) -> State:
    """Return the lines that only `has` (-) or only `wants` (+) contains, for each part that differs."""

    def compare(key: str) -> str:
        if key not in has or key not in wants:
            return "extra" if key in has else "missing"
        lines = difflib.unified_diff(has[key].splitlines(), wants[key].splitlines(), n=0, lineterm="")
        return "\n".join(line for line in list(lines)[2:] if not line.startswith("@@"))

    return {key: compare(key) for key in sorted(has.keys() | wants.keys()) if has.get(key) != wants.get(key)}


def unexplained(found: State, tolerated: Collection[Tolerated]) -> State:
    """Return the differences that remain without the tolerated lines."""

    def is_tolerated(key: str, line: str) -> bool:
        return any(re.fullmatch(each.part, key) and re.fullmatch(each.line, line) for each in tolerated)

    left = {
        key: [line for line in text.splitlines() if not is_tolerated(key, line)]
        for key, text in found.items()
    }
    return {key: "\n".join(lines) for key, lines in left.items() if lines}


def _machine(machine: Machine) -> Iterator[tuple[str, str]]:
    found = machine.snapshot(ignore=("/var/log",))
    for path, file in found["files"].items():
        content = "" if path.endswith(_HISTORY) else _masked(file.data.decode(errors="replace"))
        yield f"file {path}", f"{file.mode:o} {file.owner}\n{content}"
    for table in ("dirs", "symlinks", "units", "sysctls", "images", "links"):
        yield from ((f"{table[:-1]} {key}", str(value)) for key, value in found[table].items())
    yield from ((f"module {name}", "") for name in found["modules"])
    yield from ((f"nft {' '.join(table)}", "") for table in found["nft"])
    for name, program in machine.programs.items():
        yield f"program {name}", "\n".join((program.version, *program.command))


def _object(obj: dict[str, Any]) -> str:
    kept = {name: value for name, value in obj.items() if name != "status"}
    kept["metadata"] = {name: value for name, value in obj["metadata"].items() if name not in _BOOKKEEPING}
    if obj["kind"] == "Secret":
        kept["data"] = {name: _decoded(name, text) for name, text in obj.get("data", {}).items()}
    return _masked(json.dumps(kept, indent=1, separators=("", ": "), sort_keys=True).replace("\\n", "\n"))


def _decoded(name: str, text: str) -> object:
    data = base64.b64decode(text)
    return json.loads(data) if name.endswith(".json") else data.decode()


@functools.lru_cache(2048)
def _masked(text: str) -> str:
    text = _ENCODED_PEM.sub(lambda found: base64.b64decode(found[0]).decode(), text)
    return _RANDOM.sub(r"\1\2\3***", _PEM.sub(_describe, text))


def _describe(block: re.Match[str]) -> str:
    if block[1] != "CERTIFICATE":
        return f"<{block[1]}>"
    certificate = x509.load_pem_x509_certificate(block[0].encode())
    random = (x509.SubjectKeyIdentifier, x509.AuthorityKeyIdentifier)
    claims = sorted(str(each.value) for each in certificate.extensions if not isinstance(each.value, random))
    names = (certificate.subject.rfc4514_string(), f"issued by {certificate.issuer.rfc4514_string()}")
    return "\n".join((*names, type(certificate.public_key()).__name__, *claims))
