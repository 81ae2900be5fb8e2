"""The data and the members of one etcd cluster, and its snapshots as real bbolt files."""

from __future__ import annotations

import copy
import dataclasses
import functools
import hashlib
import json
import math
import re
import struct
from collections import defaultdict
from typing import Any

from kubeboot.kube.etcd import etcd_snapshot
from tests.fakes.backups import _PAGE, _leaf, _map, encrypt
from tests.fakes.datacentre import clock
from tests.fakes.datacentre.history import Change, History
from tests.fakes.stored import message, stored

Key = tuple[str, str, str]
"""An encryption key: its provider, name and secret."""
PREFIX = "/registry/"
_WITH_GENERATION = (
    "daemonsets",
    "deployments",
    "statefulsets",
    "databases",
    "rollouts",
    "jobs",
    "poddisruptionbudgets",
)


@dataclasses.dataclass(frozen=True, eq=False)
class Entry:
    """A stored object, which is never modified, and the key that encrypted it."""

    obj: dict[str, Any]
    key: Key | None = None
    applied: dict[bytes, Entry] = dataclasses.field(default_factory=dict)
    """A cache of the results of server-side applies, by request body."""

    def __deepcopy__(self, memo: object) -> Entry:
        return self

    def at(self, revision: int, **fields: object) -> Entry:
        """Return a copy with this resourceVersion."""
        meta = {**self.obj["metadata"], "resourceVersion": str(revision)}
        return Entry({**self.obj, "metadata": meta, **fields}, self.key)

    @functools.cached_property
    def json(self) -> bytes:
        return json.dumps(self.obj).encode()

    @functools.cached_property
    def value(self) -> bytes:
        plain = _protobuf(self.obj)
        if self.key is None:
            return plain
        provider, name, secret = self.key
        config = {"resources": [{"providers": [{provider: {"keys": [{"name": name, "secret": secret}]}}]}]}
        return encrypt(json.dumps(config).encode(), f"{PREFIX}secrets/{name_of(self.obj)}", plain)


@dataclasses.dataclass(eq=False)
class Store:
    """One etcd cluster. A restored snapshot is another Store."""

    id: int
    """Unique in the data centre, unlike `cluster_id`."""
    cluster_id: int = 0
    removed: frozenset[str] = frozenset()
    """The IDs of former members."""
    members: dict[str, dict[str, Any]] = dataclasses.field(default_factory=dict)
    tables: dict[str, dict[str, Entry]] = dataclasses.field(default_factory=lambda: defaultdict(dict))
    """The entries by resource, such as `secrets`, and by `namespace/name`."""
    revision: int = 1
    heartbeats: int = 0
    """How many revisions only show that a kubelet or an API server is alive. Nothing reacts to them."""
    history: History = dataclasses.field(default_factory=History)
    now: float = 0.0
    leader: str = ""
    term: int = 0
    acknowledged: dict[str, tuple[int, str]] = dataclasses.field(default_factory=dict)
    """The term in which each member last stopped, and the key of the data that it left."""
    version: str = ""
    """The minor version of the data. An older etcd cannot start with it."""
    is_downgrading: bool = False
    log_index: int = 0
    has_v2_requests: bool = False
    """Whether etcd 3.5 has written to the log since the last raft snapshot."""
    renewed: dict[str, float] = dataclasses.field(default_factory=dict)
    """When each kubelet last renewed its Lease."""
    heard: dict[str, float] = dataclasses.field(default_factory=dict)
    """When each Node's kubelet last reported."""
    settled: object = None
    """The state in which the controllers last had nothing to do."""
    due: float = math.inf
    """The time at which they have something to do again."""
    since: dict[str, float] = dataclasses.field(default_factory=dict)
    """When each thing began that a controller or a webhook waits for."""

    @property
    def writes(self) -> int:
        return self.revision - self.heartbeats

    def beat(self) -> int:
        self.revision, self.heartbeats = self.revision + 1, self.heartbeats + 1
        return self.revision

    def wake_at(self, moment: float) -> None:
        self.due = min(self.due, moment)

    def is_due(self, moment: float, now: float) -> bool:
        """Return whether the moment has come. If not, the controllers and kubelets run again once it has."""
        if moment > now:
            self.wake_at(moment)
        return moment <= now

    def get(self, resource: str, name: str) -> Any:
        entry = self.tables[resource].get(name)
        return entry.obj if entry else None

    def list(self, resource: str) -> list[Any]:
        return [entry.obj for entry in self.tables[resource].values()]

    def put(self, resource: str, obj: dict[str, Any], key: Key | None = None) -> Entry:
        """Store the object, unless neither it nor its key has changed."""
        name = name_of(obj)
        old = self.tables[resource].get(name)
        if old and (old.obj, old.key) == (obj, key):
            return old
        self.revision += 1
        created = clock.timestamp(self.now if resource == "pods" else 0)
        meta = {"uid": f"{self.id:08x}-{self.writes:x}", "creationTimestamp": created}
        meta |= obj["metadata"] | {"resourceVersion": str(self.revision)}
        if resource in _WITH_GENERATION and (not old or old.obj["spec"] != obj["spec"]):
            meta["generation"] = meta.get("generation", 0) + 1
        entry = Entry({**obj, "metadata": meta}, key)
        self.commit(resource, name, entry)
        return entry

    def commit(self, resource: str, name: str, entry: Entry | None) -> None:
        """Change a table at the current revision. Nothing else does, so that watches see every change."""
        table = self.tables[resource]
        self.history.add(resource, Change(self.revision, self.now, name, table.get(name), entry))
        if entry:
            table[name] = entry
        else:
            del table[name]

    def ensure(self, version: str, kind: str, meta: dict[str, Any], **fields: object) -> Any:
        """Create an object, or replace the given fields of the existing one."""
        old = self.get(plural(kind), name_of({"metadata": meta})) or {
            "apiVersion": version,
            "kind": kind,
            "metadata": {},
        }
        return self.put(plural(kind), {**old, "metadata": old["metadata"] | meta, **fields}).obj

    def delete(self, resource: str, name: str) -> None:
        if name in self.tables[resource]:
            self.revision += 1
            self.commit(resource, name, None)

    def entries(self) -> dict[str, Entry]:
        """Return the entries by etcd key."""
        return {
            f"{PREFIX}{'minions' if resource == 'nodes' else resource}/{name}": entry
            for resource, table in self.tables.items()
            for name, entry in table.items()
        }

    @property
    def entry(self) -> int:
        """The index of the last log entry. Changes of the membership are entries too."""
        return self.writes + len(self.members) + 2 * len(self.removed)

    def remove_members(self, *ids: str) -> None:
        self.members = {id: each for id, each in self.members.items() if id not in ids}
        self.removed |= {*ids}

    def database(self) -> bytes:
        entries = self.entries()
        values = _leaf(
            [
                (
                    struct.pack(">QcQ", self.revision, b"_", index),
                    message((1, key.encode()), (5, entry.value)),
                )
                for index, (key, entry) in enumerate(entries.items())
            ]
        )
        members = _leaf([(b"%x" % int(id), json.dumps(each).encode()) for id, each in self.members.items()])
        cluster = _leaf([(b"clusterVersion", f"{self.version}.0".encode())])
        applied = _leaf([(b"consistent_index", self.entry.to_bytes(8, "big"))])
        removed = _leaf([(b"%x" % int(id), b"removed") for id in sorted(self.removed)])
        pages = {b"cluster": 3, b"key": 7, b"members": 4, b"members_removed": 6, b"meta": 5}
        root = _leaf([(name, struct.pack("<QQ", page, 0)) for name, page in pages.items()])
        content = root + cluster + members + applied + removed + values
        meta = struct.pack(
            "<IIIIQQQQQ", 0xED0CDAED, 2, _PAGE, 0, 2, 0, 0, 2 + len(content) // _PAGE, self.entry
        )
        first = (bytes(16) + meta + struct.pack("<Q", etcd_snapshot._fnv1a(meta))).ljust(_PAGE, b"\0")
        return 2 * first + content

    def snapshot(self) -> bytes:
        data = self.database()
        return data + hashlib.sha256(data).digest()


@dataclasses.dataclass(frozen=True)
class Stopped:
    """What a member had stored when it stopped. It learns nothing more until it is part of a quorum."""

    key: str
    """The member's key in `DataCentre.stores`."""
    state: Store

    def __deepcopy__(self, memo: object) -> Stopped:
        return self

    @classmethod
    def of(cls, key: str, store: Store) -> Stopped:
        tables = defaultdict(dict, {name: dict(table) for name, table in store.tables.items()})
        return cls(key, dataclasses.replace(store, members=copy.deepcopy(store.members), tables=tables))


def derive_id(data: bytes) -> int:
    """Derive an ID as etcd does in server/etcdserver/api/membership."""
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")


@functools.cache
def plural(kind: str) -> str:
    return re.sub("ss$", "sse", re.sub("(?<!a)y$", "ie", kind.lower())).removesuffix("s") + "s"


def name_of(obj: dict[str, Any]) -> str:
    meta = obj["metadata"]
    return f"{meta['namespace']}/{meta['name']}" if meta.get("namespace") else meta["name"]


def locate(key: str) -> tuple[str, str]:
    """Return the resource and the name that an etcd key stands for."""
    resource, _, name = key.removeprefix(PREFIX).partition("/")
    return "nodes" if resource == "minions" else resource, name


def _texts(values: dict[str, Any], **numbers: int) -> bytes:
    return message(*((number, values[name].encode()) for name, number in numbers.items() if values.get(name)))


def _protobuf(obj: dict[str, Any]) -> bytes:
    """Encode the fields that kubeboot reads, with the numbers of k8s.io/api/core/v1/generated.proto."""
    meta, spec, status = obj["metadata"], obj.get("spec", {}), obj.get("status", {})
    metadata = _texts(meta, name=1, namespace=3, uid=5, resourceVersion=6)
    metadata += message(*_map(11, meta.get("labels")), *_map(12, meta.get("annotations")))
    if "subjects" in obj:
        return stored((1, metadata), *((2, _texts(each, kind=1, name=3)) for each in obj["subjects"]))
    if obj["kind"] == "Pod":
        return stored((1, metadata), (2, _texts(spec, nodeName=10)))
    if obj["kind"] != "Node":
        data = _map(2, obj.get("data"), is_base64=obj["kind"] == "Secret")
        return stored((1, metadata), *data, *_map(3, obj.get("binaryData"), is_base64=True))
    taints = ((5, _texts(each, key=1, value=2, effect=3)) for each in spec.get("taints") or ())
    addresses = ((5, _texts(each, type=1, address=2)) for each in status["addresses"])
    info = _texts(status["nodeInfo"], machineID=1, containerRuntimeVersion=6, kubeletVersion=7)
    cordon = b"\x20\x01" if spec.get("unschedulable") else b""
    return stored(
        (1, metadata),
        (2, _texts(spec, podCIDR=1) + cordon + message(*taints)),
        (3, message(*addresses, (7, info))),
    )
