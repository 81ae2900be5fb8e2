"""What a command has left behind, without the parts that differ between two undisturbed runs."""

from __future__ import annotations

import base64
import collections
import dataclasses
import functools
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from tests.fakes.datacentre.centre import DataCentre, Result

_VARIABLE = re.compile(
    r"(?<=bootstrap-token-)\w+|(?<=kubeboot-verify-)\w+|(?<=csr-)[\w-]+|\d{4}-?\d\d-?\d\d[T_-][\d:.-]+Z?|[0-9a-f]{8,}"
)
_BY_ORDER = re.compile(r"10\.244\.\d+\.\d+|(?<=--initial-cluster=)[\w=:/.,-]+")
"""Depends on the order in which parallel machines and pods have started."""
_PLACEMENT = re.compile(r'(?<="nodeName": ")[\w.-]+')
"""In Endpoints, this depends on which Node was ready first."""
_HISTORY = ("/var/lib/kubeboot/journal", "/var/lib/etcd/member", "/var/lib/etcd-snapshots/")
_BY_TIME = re.compile(r"\b\d[\d.m]* ?m?s\b|(?<=at revision )\d+")
"""Durations, and etcd's revision, which grows as Leases are renewed."""
_FLANNELS = re.compile(r"/etc/cni/net.d/10-flannel|/run/flannel/")
"""kubeboot writes these files only if flannel has not been faster."""
_RUN_RECORD = (("mkdir", "/var/lib/kubeboot"), ("append", "/var/lib/kubeboot/journal.jsonl"))
"""If a preview cannot read, the run opens the journal and checks again. Its changes count by themselves."""
_UNNAMED = re.compile(r"^pods/.*|^\d+$")
"""Pods, processes and etcd members."""
_BOOKKEEPING = frozenset({"uid", "resourceVersion", "managedFields", "generation", "observedGeneration"})


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _plain(each) for key, each in value.items() if key not in _BOOKKEEPING}
    return [_plain(each) for each in value] if isinstance(value, list) else value


@functools.lru_cache(4096)
def _general(name: str) -> str:
    return _VARIABLE.sub("*", _BY_ORDER.sub("*", name))


def _decoded(secret: dict[str, Any], nodes: Iterable[dict[str, Any]]) -> dict[str, Any]:
    """The stored inventory has the Nodes' UIDs, which depend on how many objects were created before."""
    data = {key: base64.b64decode(value).decode("latin-1") for key, value in secret.get("data", {}).items()}
    for node in (each["metadata"] for each in nodes):
        data = {key: text.replace(f'"{node["uid"]}"', f"UID of {node['name']}") for key, text in data.items()}
    return secret | {"data": data}


def _state(centre: DataCentre) -> Iterator[tuple[str, object]]:
    for name, machine in centre.machines.items():
        for path, entry in machine.files.items():
            yield f"{name}: {path}", "" if path.startswith(_HISTORY) else repr(entry)
        for program in machine.programs.values():
            yield f"{name}: a process of {program.command[:1]}", (program.image, program.command)
    for number, store in enumerate(dict.fromkeys(centre.stores.values())):
        yield f"etcd {number}", sorted(str(member["peerURLs"]) for member in store.members.values())
        nodes = [entry.obj for entry in store.tables.get("nodes", {}).values()]
        for resource, table in store.tables.items():
            for name, entry in table.items():
                obj = _decoded(entry.obj, nodes) if resource == "secrets" else entry.obj
                if resource == "pods":  # their names are generated
                    yield f"{number}: pod {obj['metadata'].get('labels')}", obj["spec"]["containers"]
                elif resource == "masterleases":  # etcd's ID depends on the order in which programs started
                    yield f"{number}: {resource}/{name}", ""
                elif resource != "leases":
                    text = json.dumps(_plain(obj), sort_keys=True)
                    text = _PLACEMENT.sub("*", text) if resource == "endpoints" else text
                    yield f"{number}: {resource}/{name}", text


@dataclasses.dataclass(frozen=True)
class Outcome:
    code: int
    text: str
    state: dict[str, list[str]]
    changed: frozenset[str]
    disrupted: collections.Counter[str]

    @classmethod
    def of(cls, centre: DataCentre, result: Result) -> Outcome:
        centre.wait()
        state = collections.defaultdict(list)
        if not result.changes:
            state["the output"] = [_BY_TIME.sub("", _general(result.out))]
        for name, value in _state(centre):
            state[_general(name)].append(_general(str(value)))
        changed = (
            f"{getattr(each.where, 'name', 'cluster')}: {_UNNAMED.sub('*', each.subject)}"
            for each in result.changes
            if each.op != "start"  # A rollback starts the units that ran, although most still do.
            and not each.subject.startswith("leases/")
            and (each.op, each.subject) not in _RUN_RECORD
            and not _FLANNELS.match(each.subject)
        )
        disrupted = (
            f"{each.machine}: {each.op} {'' if each.op == 'evict' else each.subject}"
            for each in result.disruptions
        )
        return cls(
            result.code,
            result.text,
            {name: sorted(values) for name, values in state.items()},
            frozenset(map(_general, changed)),
            collections.Counter(map(_general, disrupted)),
        )

    def differences(self, first: Outcome, second: Outcome) -> list[str]:
        """Compare the exit code and the state with those of two undisturbed runs. Keys are always new."""
        found = [f"exit code {self.code}:\n{self.text[-1500:]}"] if self.code != first.code else []
        for name in sorted({*self.state, *first.state}):
            own, expected, again = (each.state.get(name, []) for each in (self, first, second))
            is_wrong = own != expected if expected == again else len(own) != len(expected) == len(again)
            if is_wrong:
                found.append(f"{name}: {_first_difference(str(expected), str(own))}")
        return found + self.excesses(first)

    def excesses(self, undisturbed: Outcome) -> list[str]:
        """Return what was changed or disrupted although the undisturbed run leaves it alone."""
        return sorted(
            (*(self.changed - undisturbed.changed), *(self.disrupted.keys() - undisturbed.disrupted))
        )


def _first_difference(expected: str, found: str) -> str:
    at = next((i for i, pair in enumerate(zip(expected, found, strict=False)) if pair[0] != pair[1]), 0)
    start = max(at - 60, 0)
    return f"{found[start : at + 60]!r} instead of {expected[start : at + 60]!r}"
