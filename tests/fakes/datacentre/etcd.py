"""An etcd member with its JSON gateway. It enforces the quorum and etcd's rules for membership changes."""

from __future__ import annotations

import base64
import copy
import itertools
import json
import ssl
from typing import Any

from kubeboot.kube.clients.http import Endpoint, Response
from kubeboot.kube.etcd import etcd_log
from tests.fakes.datacentre import trust
from tests.fakes.datacentre.programs import Crash, Program, Request, answer, split
from tests.fakes.datacentre.store import Entry, Stopped, Store, derive_id, locate
from tests.fakes.entries import File
from tests.fakes.etcd import LATER, TOO_MANY, UNHEALTHY, V2_REQUEST, log_of, raft_snapshot_of

LOG = "member/wal/0000000000000000-0000000000000000.wal"
DATABASE = "member/snap/db"
_REJOIN_SECONDS = 1.0
_SNAPSHOT_COUNT = 300
"""Fewer entries than a real member needs. The API servers' writes do not count, as in a quick upgrade."""


class _Refused(Exception):
    pass


class Etcd(Program):
    def start(self) -> None:
        self.require_files("cert-file", "key-file", "trusted-ca-file", "peer-cert-file")
        machine, centre = self.machine, self.machine.centre
        self.authority, self.minor = self.file("trusted-ca-file"), self.version.rpartition(".")[0]
        self.peer_certificate = self.file("peer-cert-file")
        self.directory = self.on_host(self.flags["data-dir"])
        log_dir = self.on_host(self.flags.get("wal-dir", f"{self.flags['data-dir']}/member/wal"))
        log = f"{log_dir}/{LOG.rpartition('/')[2]}"
        known = etcd_log.read_ids(machine.content(log)).member
        if not known and log in machine.files:
            raise Crash("failed to read WAL, cannot be repaired")
        self.id, self.key = (known, self._read_key()) if known else self._first_start()
        if self.id not in self.store.members:
            raise Crash("the member has been permanently removed from the cluster")
        if self._lacks_entries():
            raise Crash("panic: tocommit is out of range. Was the raft log corrupted, truncated, or lost?")
        if self.minor < self.store.version:
            raise Crash(
                '{"level":"panic","msg":"invalid downgrade; server version is lower than determined cluster '
                f'version","determined-cluster-version":"{self.store.version}"}}'
            )
        if self.minor > "3.6" and self.store.has_v2_requests:
            raise Crash("panic: unmarshal should never fail (proto: cannot parse invalid wire-format data)")
        if "force-new-cluster" in self.flags and len(self.store.members) > 1:
            own = centre.stopped[self._stored].state if self._stored in centre.stopped else self.store
            alone, self.key = copy.deepcopy(own), str(centre.next_number())
            centre.stores[self.key] = alone  # An earlier copy of the data still belongs with the others.
            self.store.remove_members(*(self.store.members.keys() - {self.id}))
        self.store.has_v2_requests |= self.minor == "3.5"
        first_request = V2_REQUEST if self.store.has_v2_requests else b""
        if not known:
            for path in (self._database, *(each for each in machine.files if each.startswith(f"{log_dir}/"))):
                machine.files.pop(path, None)
        machine.leave(log, log_of(int(self.id), self.store.cluster_id) + first_request)
        machine.leave(self._database, self.key.encode())
        self.store.members[self.id] |= {
            "name": self.flags["name"],
            "clientURLs": self.flags["advertise-client-urls"].split(","),
        }
        urls = (self.flags.get(f"listen-{kind}-urls", "") for kind in ("client", "peer", "metrics"))
        self.listens = {split(url) for each in urls for url in each.split(",") if url}
        self.votes_from = centre.now + (_REJOIN_SECONDS if known and len(voters(self.store)) > 2 else 0)

    @property
    def _database(self) -> str:
        return f"{self.directory}/{DATABASE}"

    @property
    def _stored(self) -> str:
        """The key of the data in the file, unless that is damaged."""
        return self.machine.content(self._database).decode(errors="replace")

    def _read_key(self) -> str:
        centre, stored = self.machine.centre, self._stored
        if stored and not stored.isdigit():
            raise Crash(f"panic: failed to open database {self._database}: invalid database")
        if stored not in centre.stopped and stored not in centre.stores:
            raise Crash(f"database file ({self._database}) of the backend is missing")
        return centre.stopped[stored].key if stored in centre.stopped else stored

    def _lacks_entries(self) -> bool:
        """A leader knows how far each member has come. Only its successor lets an older copy catch up."""
        store, stored = self.store, self._stored
        term, key = store.acknowledged.get(self.id, (-1, ""))
        has_leader = store.leader in self.peers() and 2 * len(self.peers()) > len(voters(store))
        return has_leader and term == store.term and key != stored and stored in self.machine.centre.stopped

    def stop(self) -> None:
        centre = self.machine.centre
        if self.machine.content(self._database) == self.key.encode():
            centre.stopped[key := str(centre.next_number())] = Stopped.of(self.key, self.store)
            self.machine.files[self._database] = File(key.encode())
            self.store.acknowledged[self.id] = (self.store.term, key)
        self.store.term += self.store.leader == self.id

    def _catch_up(self) -> None:
        if self._stored in self.machine.centre.stopped:
            self.machine.files[self._database] = File(self.key.encode())

    def _first_start(self) -> tuple[str, str]:
        """Return the ID and the key. Without a write-ahead log, only the flags count."""
        centre, own = self.machine.centre, self.flags["initial-advertise-peer-urls"]
        if self.flags.get("initial-cluster-state") != "existing":
            store, token = Store(0), self.flags.get("initial-cluster-token", "etcd-cluster")
            key = centre.found_etcd(store, self.flags["name"], own, token)
            return next(iter(store.members)), key
        urls = {each.partition("=")[2] for each in self.flags["initial-cluster"].split(",")}
        for peer in centre.running(Etcd):
            members = {each["peerURLs"][0]: each for each in peer.store.members.values()}
            if members.keys() == urls and self._trusts(peer) and not members[own].get("name"):
                return members[own]["ID"], members[own]["ID"]
        self.machine.leave(self._database, b"")
        raise Crash("error validating peerURLs: member count is unequal")

    @property
    def store(self) -> Store:
        return self.machine.centre.stores[self.key]

    def _trusts(self, peer: Etcd) -> bool:
        return peer is self or all(
            trust.is_trusted(one.file("peer-cert-file") or one.peer_certificate, other.authority)
            for one, other in ((self, peer), (peer, self))
        )

    def peers(self) -> dict[str, Etcd]:
        """Return the members that this one exchanges messages with, including itself."""
        centre, store = self.machine.centre, self.store
        return {
            each.id: each
            for each in centre.running(Etcd)
            if each.store is store
            and each.id in store.members
            and each.votes_from <= centre.now
            and self._trusts(each)
        }

    def is_ready(self) -> bool:
        return self.machine.centre.remember(self, self._has_quorum)

    def _has_quorum(self) -> bool:
        peers, store = self.peers(), self.store
        present = [id for id in voters(store) if id in peers]
        if self.id not in peers or 2 * len(present) <= len(voters(store)):
            return False
        for each in peers.values():
            each._catch_up()
        store.leader = store.leader if store.leader in present else present[0]
        minors = {each.minor for each in peers.values()}
        if len(peers) == len(store.members) and (not store.is_downgrading or minors == {store.version}):
            store.version, store.is_downgrading = min(minors), False
        return True

    def is_serving(self) -> bool:
        return self.is_ready() and not self.store.members[self.id].get("isLearner")

    def certificate(self, client: Endpoint) -> bytes:
        chain = self.file("cert-file")
        if trust.is_trusted(chain, client.authority) and not trust.is_trusted(
            client.certificate, self.authority
        ):
            error = ssl.SSLError(1, "unknown ca")
            error.reason = "TLSV1_ALERT_UNKNOWN_CA"
            raise error
        return chain

    def respond(self, request: Request) -> Response:
        path, data = request.path.removeprefix("/v3/"), json.loads(request.body or b"{}")
        if path == "/version":
            return answer({"etcdserver": self.version, "etcdcluster": f"{self.store.version}.0"})
        if path.startswith("/"):
            return answer({"health": str(self.is_ready()).lower()}, 200 if self.is_ready() else 503)
        is_local = path in ("maintenance/status", "maintenance/snapshot") or data.get("linearizable") is False
        if path != "maintenance/status" and self.store.members[self.id].get("isLearner"):
            return answer({"message": "etcdserver: rpc not supported for learner"}, 400)
        if not (is_local or self.is_ready()):
            return answer({"message": "etcdserver: request timed out"}, 503)
        header = {
            "cluster_id": str(self.store.cluster_id),
            "member_id": self.id,
            "revision": str(self.store.revision),
        }
        try:
            fields = getattr(self, f"_{path.rpartition('/')[2].replace('-', '_')}")(data)
        except _Refused as error:
            return answer({"message": str(error)}, 400)
        if fields is None:
            self.machine.centre.changed(self.store, path, str(data.get("ID", "")))
        return answer({"header": header, **(fields or {})})

    def _status(self, data: Any) -> Any:
        leader = self.store.leader if self.is_ready() else "0"
        sizes = {"dbSize": str(1 << 20), "dbSizeInUse": str(1 << 20)}
        return {
            "version": self.version,
            "storageVersion": f"{self.store.version}.0",
            "leader": leader,
            "raftAppliedIndex": str(self._applied.entry),
            **sizes,
        }

    def _alarm(self, data: Any) -> Any:
        return {}

    def _snapshot(self, data: Any) -> Any:
        return {"result": {"blob": _text(self.machine.centre.snapshot(self.store))}}

    def _list(self, data: Any) -> Any:
        return {"members": list(self._applied.members.values())}

    @property
    def _applied(self) -> Store:
        """A member that has had no quorum since its start knows only what it had stored."""
        self.is_ready()
        stopped = self.machine.centre.stopped.get(self._stored)
        return stopped.state if stopped else self.store

    def _range(self, data: Any) -> Any:
        start, end = _key(data["key"]), _key(data.get("range_end", ""))
        found = sorted(
            each for each in self.store.entries().items() if each[0] == start or start < each[0] < end
        )
        if data.get("sort_target") == "MOD":
            found.sort(
                key=lambda each: int(each[1].obj["metadata"]["resourceVersion"]),
                reverse=data["sort_order"] == "DESCEND",
            )
        page = found[: int(data.get("limit", len(found)))]
        self.machine.centre.values |= {entry.value: entry for _, entry in page}
        rows = [
            {
                "key": _text(key.encode()),
                "value": _text(entry.value),
                "mod_revision": entry.obj["metadata"]["resourceVersion"],
            }
            for key, entry in page
        ]
        return {"kvs": rows, "more": len(page) < len(found), "count": str(len(found))}

    def _put(self, data: Any) -> None:
        value, (resource, name) = base64.b64decode(data["value"]), locate(_key(data["key"]))
        entry = self.machine.centre.values.get(value) or _with_fewer_subjects(
            self.store.get(resource, name), value
        )
        self.store.revision += 1
        written = entry.at(self.store.revision)
        vars(written)["value"] = entry.value  # etcd keeps the bytes that it is given
        self.store.commit(resource, name, written)

    def _deleterange(self, data: Any) -> Any:
        revision = self.store.revision
        self.store.delete(*locate(_key(data["key"])))
        self.store.log_index += 1
        if self.store.log_index % _SNAPSHOT_COUNT == 0:
            self._take_raft_snapshots()
        return {} if self.store.revision == revision else None

    def _take_raft_snapshots(self) -> None:
        store = self.store
        store.has_v2_requests = store.version == "3.5"
        for each in self.peers().values():
            path = f"{each.directory}/member/snap/{1:016x}-{store.log_index:016x}.snap"
            each.machine.leave(path, raft_snapshot_of(f"{store.version}.0"))

    def _transfer_leadership(self, data: Any) -> None:
        self.store.leader = data["targetID"]

    def _downgrade(self, data: Any) -> None:
        if data["action"] == "ENABLE":
            self.store.version, self.store.is_downgrading = data["version"], True
            self.store.log_index += 1
            self._take_raft_snapshots()

    def _add(self, data: Any) -> None:
        store, centre = self.store, self.machine.centre
        if not self.peers().keys() >= set(voters(store)):
            raise _Refused(UNHEALTHY)
        if any(each["peerURLs"] == data["peerURLs"] for each in store.members.values()):
            raise _Refused("etcdserver: Peer URLs already exists")
        if len(voters(store)) < len(store.members):
            raise _Refused(TOO_MANY)
        id = str(derive_id(f"{data['peerURLs'][0]}{centre.next_number()}".encode()))
        store.members[id], centre.stores[id] = {"ID": id, **data}, store

    def _member(self, data: Any) -> dict[str, Any]:
        if data["ID"] not in self.store.members:
            raise _Refused("etcdserver: member not found")
        return self.store.members[data["ID"]]

    def _promote(self, data: Any) -> None:
        if self._member(data)["ID"] not in self.peers():
            raise _Refused(LATER)
        self._member(data)["isLearner"] = False

    def _update(self, data: Any) -> None:
        self._member(data).update(data)

    def _remove(self, data: Any) -> None:
        id, peers = self._member(data)["ID"], self.peers()
        remaining = set(voters(self.store)) - {id}
        if not remaining:
            raise _Refused("etcdserver: re-configuration failed due to not enough started members")
        if 2 * len(remaining & peers.keys()) <= len(remaining):
            raise _Refused(UNHEALTHY)
        self.store.remove_members(id)
        for each in self.machine.centre.running(Etcd):
            if each.id == id and each.store is self.store:
                each.machine.end(each)


def voters(store: Store) -> list[str]:
    return [id for id, member in store.members.items() if not member.get("isLearner")]


def _with_fewer_subjects(binding: dict[str, Any], value: bytes) -> Entry:
    """Decode the only kind of value that kubeboot encodes itself."""
    subjects = binding["subjects"]
    choices = (each for count in range(len(subjects)) for each in itertools.combinations(subjects, count))
    entries = (Entry({**binding, "subjects": list(each)}) for each in choices)
    return next(each for each in entries if each.value == value)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _key(text: str) -> str:
    return base64.b64decode(text).decode()
