"""Decides which version of a shared key is the cluster's. How many machines have a version never counts."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Callable, Iterator, Sequence

from kubeboot.cluster.state import key_groups
from kubeboot.cluster.state.holding import Holding
from kubeboot.cluster.state.key_groups import CA, ENCRYPTION, SA, Group
from kubeboot.cluster.state.key_usage import Usage
from kubeboot.components.rotation import rotation_steps
from kubeboot.engine.edits import fingerprints
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.pki import inspect, pem, stored_secret
from kubeboot.pki.build import KeyPair


class _Weight(enum.Enum):
    """What it means that a witness supports none of the versions."""

    PROOF = enum.auto()
    """All of them are wrong."""
    USE = enum.auto()
    """They are wrong unless kubeboot wrote them or an earlier witness knows them: this may be outdated."""
    HINT = enum.auto()
    """Nothing."""


@dataclasses.dataclass(frozen=True)
class _Witness:
    objection: str
    weight: _Weight
    supports: Callable[[KeyPair], bool]


@dataclasses.dataclass(frozen=True, repr=False)
class Hearing:
    """The versions that may be the cluster's, and the objection to each of the others."""

    possible: tuple[KeyPair, ...]
    objections: dict[KeyPair, str]


RETIRED = "a rotation has retired it"
UNCONFIRMED = "kubeboot did not write it, and nothing shows that the cluster uses it"


def hear(group: Group, versions: Sequence[KeyPair], peers: Sequence[Holding], usage: Usage) -> Hearing:
    """Narrow the versions down, witness by witness. Witnesses that contradict each other decide nothing."""
    left, objections, proven = list(versions), dict[KeyPair, str](), set[KeyPair]()
    used = set[KeyPair]()
    for witness in _witnesses(group, versions, peers, usage):
        supported = [each for each in versions if each not in proven and witness.supports(each)]
        if not supported and witness.weight is _Weight.HINT:
            continue
        if not supported and witness.weight is _Weight.USE:
            if any(each in used or is_written(group, each, peers) for each in left):
                continue
        elif supported and witness.weight is not _Weight.PROOF and not any(map(supported.__contains__, left)):
            possible = (*left, *supported)
            return Hearing(possible, {v: text for v, text in objections.items() if v not in possible})
        objections |= {each: witness.objection for each in left if each not in supported}
        left = [each for each in left if each in supported]
        used.update(left if witness.weight is _Weight.USE else ())
        if witness.weight is _Weight.PROOF or not left:
            proven |= {*versions} - {*supported}
    return _by_their_pairs(group, left, objections, peers)


def _witnesses(
    group: Group, versions: Sequence[KeyPair], peers: Sequence[Holding], usage: Usage
) -> Iterator[_Witness]:
    record = usage.record if usage.record and usage.record.subject == group.subject else None
    if record and record.finished:
        yield _Witness(RETIRED, _Weight.PROOF, lambda each: not is_retired(record, each))
    if group == ENCRYPTION and usage.secrets:
        text = "it decrypts none of the Secrets in etcd"
        yield _Witness(text, _Weight.PROOF, lambda each: len(unreadable(each, usage)) < len(usage.secrets))
    if group == CA and usage.authority:
        text = "it is not the CA in ConfigMap cluster-info"
        yield _Witness(text, _Weight.USE, lambda each: _shares_key(each.certificate, usage.authority))
    if leaves := usage.leaves.get(group.subject):
        text = "it has signed none of the machines' certificates"
        yield _Witness(text, _Weight.USE, lambda each: has_signed(each.certificate, leaves))
    is_everywhere = len(versions) == 1 and not any(group.differing(each.keys, versions[0]) for each in peers)
    if not is_everywhere:  # Otherwise the user has restored an earlier key, and the journals are outdated.
        text = "kubeboot has replaced it since"
        yield _Witness(text, _Weight.PROOF, lambda each: not _is_superseded(group, each, peers[0], usage))
    if group == ENCRYPTION and usage.secrets:
        text = "it does not decrypt all Secrets in etcd"
        yield _Witness(text, _Weight.HINT, lambda each: not unreadable(each, usage))
    if group == SA and usage.tokens:
        text = "it has signed none of the pods' tokens"
        yield _Witness(text, _Weight.USE, lambda each: _has_id(each, usage.tokens))
    if group == SA and usage.verified:
        # What a server has loaded may be the damage, so it never counts against what kubeboot wrote.
        loaded = [
            each for each in versions if _has_id(each, usage.verified) or is_written(group, each, peers)
        ]
        yield _Witness("no API server has loaded it", _Weight.USE, loaded.__contains__)
    if record and record.finished:
        current, text = record.old if record.undone else record.new, "it is not the key of the last rotation"
        yield _Witness(text, _Weight.HINT, lambda each: rotation_steps.fingerprint(each) == current)


def _by_their_pairs(
    group: Group, left: Sequence[KeyPair], objections: dict[KeyPair, str], peers: Sequence[Holding]
) -> Hearing:
    """Drop the stray halves, and the files that still parse although they were cut short."""
    own = [group.read(each.keys) for each in peers]

    def is_stray(version: KeyPair) -> bool:
        beside_public = [each.key for each in own if each.certificate == version.certificate != b""]
        beside_key = [each.certificate for each in own if each.key == version.key != b""]
        is_paired = not group.public or bool(beside_public and beside_key)
        return not is_paired and all((*beside_public, *beside_key))

    def is_cut(version: KeyPair) -> bool:
        data, others = _outer(version), (_outer(each) for each in left if each != version)
        is_known = any(key_groups.is_recorded(each, group.names[0], data) for each in peers)
        return not is_known and any(each.startswith(data) for each in others)

    if kept := [each for each in left if not is_stray(each)] or [
        each for each in left if is_written(group, each, peers)
    ]:
        objections |= {each: "its other half does not match" for each in left if each not in kept}
        left = kept
    objections |= {each: "it is truncated" for each in left if is_cut(each)}
    return Hearing(tuple(each for each in left if each not in objections), objections)


def _outer(version: KeyPair) -> bytes:
    """Return the file that differs between the stages of a rotation."""
    return version.certificate or version.key


def is_retired(record: Rotation, version: KeyPair) -> bool:
    """Return whether this finished rotation, or its rollback, has ended the use of the version."""
    retired = record.new if record.undone else record.old
    return record.finished and rotation_steps.fingerprint(version) == retired


def is_written(group: Group, version: KeyPair, peers: Sequence[Holding]) -> bool:
    """Return whether a journal has one of the version's files as the last that kubeboot wrote."""
    files = group.files(version).items()
    return any(key_groups.is_recorded(each, name, data) for each in peers for name, data in files)


def is_unconfirmed(group: Group, version: KeyPair, peers: Sequence[Holding], usage: Usage) -> bool:
    """Return whether someone else wrote a ServiceAccount key, which has left no trace in the cluster."""
    has_record = any(key_groups.is_recorded(each, group.key, b"") is not None for each in peers)
    is_foreign = group == SA and has_record and not is_written(group, version, peers)
    return is_foreign and not _has_id(version, usage.tokens)


def unreadable(version: KeyPair, usage: Usage) -> tuple[str, ...]:
    """Return the keys in etcd whose values this EncryptionConfiguration cannot decrypt."""
    return stored_secret.undecryptable(version.key, usage.secrets)


def has_signed(authorities: bytes, leaves: Sequence[bytes]) -> bool:
    """Return whether one of the CAs has signed one of the certificates."""
    signers = pem.readable_certificates(authorities)
    firsts = (leaf for data in leaves for leaf in pem.readable_certificates(data)[:1])
    return any(inspect.is_signed_by(leaf, signer) for leaf in firsts for signer in signers)


def _shares_key(own: bytes, other: bytes) -> bool:
    keys = [each.public_key() for each in pem.readable_certificates(other)]
    return any(each.public_key() in keys for each in pem.readable_certificates(own))


def _has_id(version: KeyPair, ids: frozenset[str]) -> bool:
    return bool(version.certificate) and rotation_steps.key_id(version.certificate) in ids


def _is_superseded(group: Group, version: KeyPair, machine: Holding, usage: Usage) -> bool:
    """Of the journals that have seen the file, the one that was written last knows what became of it."""
    path = key_groups.path_of(machine, group.names[0])
    fingerprint = fingerprints.of_content(path, _outer(version))
    knowing = [each for each in usage.writes.get(path, ()) if fingerprint in each.ever]
    latest = max(knowing, key=lambda each: (each.at, len(each.ever)), default=None)
    return latest is not None and fingerprint not in latest.last
