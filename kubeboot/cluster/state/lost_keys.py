"""Finds the valid copy of each shared key that a machine has lost, or has in a damaged or outdated form.

This is a pure function. A repair never creates a key.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
from collections.abc import Iterator, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.cluster.state import key_groups, key_witnesses
from kubeboot.cluster.state.holding import Holding
from kubeboot.cluster.state.key_groups import CLIENT, CLIENT_CA, ENCRYPTION, ETCD, FRONT_PROXY, SA, Group
from kubeboot.cluster.state.key_usage import Usage
from kubeboot.components.rotation import rotation_steps
from kubeboot.components.rotation.rotation_steps import Pairs, Use
from kubeboot.kube.records.rotation_record import STAGES, Rotation
from kubeboot.pki import inspect, pem, sealed
from kubeboot.pki.build import KeyPair

_NO_USAGE = Usage()


@dataclasses.dataclass(frozen=True)
class Dispute:
    """Files of which no copy is known to be valid."""

    paths: tuple[str, ...]
    copies: Mapping[str, str]
    """What each machine has."""
    choices: tuple[tuple[str, ...], ...] = ()
    """For each copy that may be the cluster's, the machines that have it. Without any, all are wrong."""
    rotation: str = ""
    """The subject of a rotation that can replace the files, if all are wrong."""
    loaded: tuple[str, ...] = ()
    """The machines whose components may run with a wrong copy, because it is well-formed."""


@dataclasses.dataclass(frozen=True)
class LostKeys:
    """`copies` are the files to install, by machine and name. `missing` has the paths that nobody has.

    An empty copy stands for a client file that the CA of kubeboot's etcd machines must issue again.
    """

    copies: Mapping[str, Mapping[str, bytes]] = dataclasses.field(default_factory=dict, repr=False)
    missing: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    wrong: Mapping[str, Mapping[str, str]] = dataclasses.field(default_factory=dict)
    """Why a file that exists is not valid, by machine and path."""
    disputes: tuple[Dispute, ...] = ()
    machines: Sequence[Holding] = dataclasses.field(default=(), repr=False, compare=False)
    dropped: Sequence[Holding] = dataclasses.field(default=(), repr=False, compare=False)
    usage: Usage = dataclasses.field(default=_NO_USAGE, repr=False, compare=False)

    def replacements(self, machine: Holding, files: Mapping[str, bytes]) -> dict[str, bytes]:
        """Return the files that the machine gets by their paths, if one of them replaces a wrong file."""
        given = files if machine.name in self.wrong else {}
        return {key_groups.path_of(machine, name): data for name, data in given.items()}

    def choosing(self, names: Sequence[str]) -> LostKeys:
        """Decide each open dispute for the first of these machines whose copy may be the cluster's."""
        return find(self.machines, self.dropped, self.usage, names)


def find(
    machines: Sequence[Holding],
    dropped: Sequence[Holding] = (),
    usage: Usage = _NO_USAGE,
    chosen: Sequence[str] = (),
) -> LostKeys:
    """Compare the machines of one cluster. The `dropped` ones may have keys that were rotated since."""
    found = _Comparison(usage, chosen)
    spares = [data for each in dropped for data in each.keys.values()]
    spares += (data for each in machines for data in each.rotated_keys)
    spares += (data for each in usage.pairs for data in rotation_steps.pair_files(each).values())
    for group, peers in key_groups.holders(machines):
        found.compare(group, peers, (*spares, usage.authority, *usage.spares))
    if clients := [each for each in machines if each.external]:
        found.compare_clients(clients, [each for each in machines if each.role == "etcd"])
    return LostKeys(found.copies, found.missing, found.wrong, tuple(found.disputes), machines, dropped, usage)


@dataclasses.dataclass
class _Comparison:
    usage: Usage
    chosen: Sequence[str]
    copies: dict[str, dict[str, bytes]] = dataclasses.field(default_factory=dict)
    missing: dict[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    wrong: dict[str, dict[str, str]] = dataclasses.field(default_factory=dict)
    disputes: list[Dispute] = dataclasses.field(default_factory=list)

    def compare(self, group: Group, peers: Sequence[Holding], spares: Sequence[bytes]) -> None:
        if stages := _find_stages(group, peers, self.usage):
            for each in peers:
                self._keep_in_rotation(group, each, stages)
            return
        versions = key_groups.versions(group, peers, spares)
        hearing = key_witnesses.hear(group, versions, peers, self.usage)
        possible, objections = hearing.possible, dict(hearing.objections)
        whole = [each for each in possible if group.is_whole(each)]
        is_same = len({group.read(each.keys) for each in peers}) == 1 and len(versions) == 1
        is_open = len(possible) > 1
        if len(possible) == 1 and key_witnesses.is_unconfirmed(group, possible[0], peers, self.usage):
            is_open = True
            if is_same:
                whole, objections = [], {possible[0]: key_witnesses.UNCONFIRMED}
        picks = (v for name in self.chosen for v in whole if name in _owners(group, v, peers))
        valid = next(picks, None) if is_open else next(iter(whole), None)
        if valid and group == ENCRYPTION and not (valid := self._completed(valid, versions, peers)):
            whole, objections = [], dict.fromkeys(possible, "it does not decrypt all Secrets") | objections
        if valid:
            for each in peers:
                self._install(group, each, valid, objections.get(group.read(each.keys), ""))
        elif not objections and len(possible) < 2 and not whole and _is_only_absent(group, peers):
            for each in peers:
                self._lacks(each, [name for name in group.names if name not in each.keys])
        else:
            can_rotate = is_same and group in (SA, FRONT_PROXY) and group.is_whole(group.read(peers[0].keys))
            self.disputes.append(
                Dispute(
                    tuple(key_groups.path_of(peers[0], name) for name in group.names),
                    {m.name: _describe(group.names, m, objections.get(group.read(m.keys))) for m in peers},
                    tuple(filter(None, (_owners(group, each, peers) for each in whole))),
                    group.subject if can_rotate else "",
                    tuple(each.name for each in peers if group.is_whole(group.read(each.keys))),
                )
            )

    def _completed(self, valid: KeyPair, all: Sequence[KeyPair], peers: Sequence[Holding]) -> KeyPair | None:
        """Add the keys with which an API server has encrypted Secrets while it had a wrong file."""
        unreadable = {*key_witnesses.unreadable(valid, self.usage)}
        is_written = key_witnesses.is_written(ENCRYPTION, valid, peers)
        for other in all if unreadable else ():
            if readable := unreadable - {*key_witnesses.unreadable(other, self.usage)}:
                try:
                    valid = _content(ENCRYPTION, Use(valid, (other,)))
                except errors.ConfigInvalid:
                    return None
                unreadable -= readable
        return valid if is_written or not unreadable else None

    def _keep_in_rotation(self, group: Group, machine: Holding, stages: Sequence[KeyPair]) -> None:
        """A kill between the two halves is no damage. A rotation writes the public half first."""
        own = group.read(machine.keys)
        same_public = [each for each in stages if _same(each.certificate, own.certificate)]
        same_key = [each for each in stages if _same(each.key, own.key)]
        if (same_public or not group.public) and same_key and group.is_whole(own):
            return
        stage = (*same_public, *same_key, *stages)[0]
        if same_public and same_key:
            self.copies.setdefault(machine.name, {}).update(group.files(stage))
        else:
            self._install(group, machine, stage, "it belongs to no current stage of the rotation")

    def _install(self, group: Group, machine: Holding, valid: KeyPair, objection: str) -> None:
        if differing := group.differing(machine.keys, valid):
            self._replace(machine, group.files(valid), differing, objection)

    def _replace(self, machine: Holding, files: Mapping[str, bytes], names: Sequence[str], why: str) -> None:
        if names:
            self.copies.setdefault(machine.name, {}).update(files)
        for name in (each for each in names if each in machine.keys):
            text = why or "it differs from the cluster's"
            text = text if key_groups.parses(name, machine.keys[name]) else "it does not parse"
            self.wrong.setdefault(machine.name, {})[key_groups.path_of(machine, name)] = text

    def _lacks(self, machine: Holding, names: Sequence[str]) -> None:
        if paths := [key_groups.path_of(machine, name) for name in names]:
            self.missing[machine.name] = (*self.missing.get(machine.name, ()), *paths)

    def compare_clients(self, clients: Sequence[Holding], members: Sequence[Holding]) -> None:
        """Control planes may have different client files, as long as etcd accepts them."""
        names = sealed.EXTERNAL_ETCD_FILES
        held = ({**each.keys, **self.copies.get(each.name, {})} for each in members)
        authority = next((each.certificate for each in map(ETCD.read, held) if each.certificate), b"")
        sets = [_client_files(each, clients, authority) for each in clients]
        usable = {
            m.name: files for m, files in zip(clients, sets, strict=True) if _can_connect(files, authority)
        }
        if not authority and (accepted := self.usage.accepted & usable.keys()):
            usable = {name: files for name, files in usable.items() if name in accepted}
        elif not authority and len({tuple(files.values()) for files in usable.values()}) > 1:
            if picked := next((name for name in self.chosen if name in usable), ""):
                usable = {picked: usable[picked]}
            elif any(
                key_groups.is_recorded(m, n, m.keys.get(n, b"")) is False for m in clients for n in names
            ):
                self._dispute_clients(clients, tuple((name,) for name in usable))
                return
        if not (usable or members) and any(_is_damaged_client(each) for each in clients):
            self._dispute_clients(clients, ())
            return
        for each in clients:
            files = usable.get(each.name) or next(iter(usable.values()), {})
            differing = [name for name in names if not _same(each.keys.get(name, b""), files.get(name, b""))]
            if files and differing:
                self._replace(each, files, differing, "etcd does not accept it")
            elif not files and members:  # Their CA can sign another certificate.
                damaged = names if _is_damaged_client(each) else ()
                self._replace(each, dict.fromkeys(names, b""), damaged, "etcd does not accept it")
            elif not files:
                self._lacks(each, [name for name in names if name not in each.keys])

    def _dispute_clients(self, clients: Sequence[Holding], choices: tuple[tuple[str, ...], ...]) -> None:
        names = sealed.EXTERNAL_ETCD_FILES
        paths = tuple(key_groups.path_of(clients[0], name) for name in names)
        self.disputes.append(Dispute(paths, {m.name: _describe(names, m, None) for m in clients}, choices))


def _same(own: bytes, other: bytes) -> bool:
    return bool(own) and own.strip() == other.strip()


def _owners(group: Group, version: KeyPair, peers: Sequence[Holding]) -> tuple[str, ...]:
    """Return the machines that have the version, or else its key."""
    whole = tuple(each.name for each in peers if not group.differing(each.keys, version))
    return whole or tuple(each.name for each in peers if _same(each.keys.get(group.key, b""), version.key))


def _is_only_absent(group: Group, peers: Sequence[Holding]) -> bool:
    return all(key_groups.parses(n, each.keys[n]) for each in peers for n in group.names if n in each.keys)


def _describe(names: Sequence[str], machine: Holding, objection: str | None) -> str:
    """A fingerprint is the beginning of what `sha256sum` prints for the file."""
    parts = []
    for name in names:
        if not (data := machine.keys.get(name)):
            parts.append(f"no {name}")
            continue
        is_edited = key_groups.is_recorded(machine, name, data) is False
        note = " (not written by kubeboot)" if is_edited else ""
        note = note if key_groups.parses(name, data) else " (does not parse)"
        parts.append(f"{name} {hashlib.sha256(data).hexdigest()[:12]}{note}")
    return "; ".join(filter(None, (", ".join(parts), objection)))


def _client_files(machine: Holding, clients: Sequence[Holding], authority: bytes) -> dict[str, bytes]:
    """Return a machine's client files. It takes the CA from elsewhere if its own is of no use."""
    known = (each.keys.get(CLIENT_CA, b"") for each in (machine, *clients))
    fitting = (
        data
        for data in known
        if key_groups.parses(CLIENT_CA, data) and (not authority or pem.share_certificate(data, authority))
    )
    pair = CLIENT.read(machine.keys)
    if not CLIENT.is_whole(pair):
        halves = key_groups.versions(CLIENT, clients, ())
        pair = next(
            (v for v in halves if CLIENT.is_whole(v) and machine.name in _owners(CLIENT, v, clients)), pair
        )
    return {CLIENT_CA: next(fitting, authority), **CLIENT.files(pair)}


def _can_connect(files: Mapping[str, bytes], authority: bytes) -> bool:
    pair = CLIENT.read(files)
    is_issued = not authority or inspect.is_issued_by(pair.certificate, authority)
    return bool(files[CLIENT_CA]) and CLIENT.is_whole(pair) and is_issued


def _is_damaged_client(machine: Holding) -> bool:
    """Return whether files that cannot connect have another fault than that one is absent."""
    present = [name for name in sealed.EXTERNAL_ETCD_FILES if name in machine.keys]
    is_complete = len(present) == len(sealed.EXTERNAL_ETCD_FILES)
    return is_complete or not all(key_groups.parses(name, machine.keys[name]) for name in present)


def _find_stages(group: Group, peers: Sequence[Holding], usage: Usage) -> tuple[KeyPair, ...]:
    """Return the versions that an unfinished rotation of the group allows, or none if there is none."""
    record = usage.record
    if usage.has_data and not (record and record.subject == group.subject and not record.finished):
        return ()
    own = {group.read(each.keys) for each in peers}
    for pairs in usage.pairs:
        stages = _all_stages(group, pairs)
        if (
            record
            and stages
            and tuple(map(rotation_steps.fingerprint, stages[::3])) == (record.old, record.new)
        ):
            return tuple(stages[number] for number in _allowed(record))
        if not record and not own.isdisjoint(stages):
            return (*(each for each in stages if each in own), *stages)
    is_rotating = record is not None or any(each.rotated_keys for each in peers)
    intact = (group.read(each.keys) for each in peers if is_rotating and usage.has_data)
    return tuple(v for v in intact if group.is_whole(v) and key_witnesses.is_written(group, v, peers))


def _all_stages(group: Group, pairs: Pairs) -> tuple[KeyPair, ...]:
    """Return the files before the rotation, with both keys and either signer, and after it."""
    if all(group.is_whole(group.read(group.files(each))) for each in (pairs.old, pairs.new)):
        uses = ((False, False), (False, True), (True, True), (True, False))
        with contextlib.suppress(errors.ConfigInvalid):
            return tuple(_content(group, pairs.use(new=new, both=both)) for new, both in uses)
    return ()


def _allowed(record: Rotation) -> Iterator[int]:
    """Yield the positions in `_all_stages` that a machine may have, beginning with the safest."""
    stage = STAGES.index(record.stage)
    if record.undone:
        yield from ((0,), (1, 0), (1, 2, 0), (1, 2, 0), (0,))[stage]
    else:
        yield from ((0,), (1, 0), (1, 2), (2, 3), (3,))[stage]


def _content(group: Group, use: Use) -> KeyPair:
    *others, key = rotation_steps.shared_content(group.subject, use).values()
    return KeyPair(others[-1] if others else b"", key)
