"""Which copy of a shared key is the cluster's."""

from __future__ import annotations

import functools

import pytest

from kubeboot.cluster.state import lost_keys
from kubeboot.cluster.state.holding import Holding
from kubeboot.cluster.state.key_usage import Usage
from kubeboot.components.rotation import rotation_steps
from kubeboot.components.rotation.rotation_steps import Pairs
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.records.rotation_record import Rotation, StageName
from kubeboot.pki import build, pem


@functools.cache
def pair(name: str) -> build.KeyPair:
    key = build.new_key()
    return build.KeyPair(pem.encode_public_key(key.public_key()), pem.encode_key(key))


@functools.cache
def others() -> dict[str, bytes]:
    authority = rotation_steps.new_pair("ca", ClusterSpec())
    stems = ("ca", "front-proxy-ca", "etcd/ca")
    return {f"{stem}.crt": authority.certificate for stem in stems} | {
        f"{s}.key": authority.key for s in stems
    }


def files(text: str) -> dict[str, bytes]:
    """`AB/A` is a file with the public keys A and B, and the key A. `x` is garbage, and `-` no file."""
    publics, _, key = text.partition("/")
    found = {
        "sa.pub": b"x" if publics == "x" else b"".join(pair(each).certificate for each in publics),
        "sa.key": b"x" if key == "x" else pair(key or publics).key,
    }
    return {
        name: data for (name, data), part in zip(found.items(), (publics, key), strict=True) if part != "-"
    }


def tokens(names: str) -> Usage:
    return Usage(tokens=frozenset(rotation_steps.key_id(pair(each).certificate) for each in names))


def rotation(stage: StageName, *, finished: bool = False, undone: bool = False) -> Usage:
    """Return a rotation from A to B."""
    old, new = (rotation_steps.fingerprint(pair(each)) for each in "AB")
    record = Rotation("sa", old, new, stage, undone=undone, finished=finished)
    return Usage(has_data=True, record=record, pairs=() if finished else (Pairs(pair("A"), pair("B")),))


CHOICE, NONE = "the operator chooses", "no valid copy"
CASES = {
    "all agree": ("A A A", Usage(), "", "A A A"),
    "a truncated key": ("A/x A A", Usage(), "", "A A A"),
    "a majority is truncated": ("A/x x/x A", Usage(), "", "A A A"),
    "each machine has one half": ("A/x x/A", Usage(), "", "A A"),
    "another key on the majority": ("A/B A/B A", Usage(), "", "A A A"),
    "another public key": ("B/A A", Usage(), "", "A A"),
    "the public key is derived": ("x/A", Usage(), "", "A"),
    "the only key is garbage": ("A/x", Usage(), "1", NONE),
    "a majority decides nothing": ("A A B", Usage(), "", CHOICE),
    "a choice of the minority": ("A A B", Usage(), "3", "B B B"),
    "tokens prove the minority right": ("A A B", tokens("B"), "", "B B B"),
    "a choice does not override tokens": ("A A B", tokens("B"), "1", "B B B"),
    "both keys are in use": ("A B", tokens("AB"), "", CHOICE),
    "a choice does not install garbage": ("A B x/x", Usage(), "3", CHOICE),
    "the key in use is lost": ("A B/x", tokens("B"), "1", NONE),
    "the majority is rolled back": ("A A B", rotation("clean", finished=True), "", "B B B"),
    "rolled back into a rotation": ("BA/B B", rotation("clean", finished=True), "", "B B"),
    "a rotation was undone": ("B A", rotation("clean", finished=True, undone=True), "", "A A"),
    "only the retired key is left": ("A B/x", rotation("clean", finished=True), "1", NONE),
    "the stage trust": ("AB/A A", rotation("trust"), "", "AB/A A"),
    "the stage sign": ("BA/B BA/A AB/A", rotation("sign"), "", "BA/B BA/A AB/A"),
    "damage during a rotation": ("BA/x AB/A", rotation("sign"), "", "BA/B AB/A"),
    "rolled back during a rotation": ("A B", rotation("distrust"), "", "BA/B B"),
}


@pytest.mark.parametrize(("held", "usage", "chosen", "expected"), CASES.values(), ids=CASES)
def test_the_evidence_decides(held: str, usage: Usage, chosen: str, expected: str) -> None:
    machines = [Holding(name=str(n), keys=others() | files(each)) for n, each in enumerate(held.split(), 1)]
    found = lost_keys.find(machines, usage=usage, chosen=tuple(chosen))
    if expected in (CHOICE, NONE):
        (dispute,) = found.disputes
        assert bool(dispute.choices) == (expected == CHOICE) and not found.copies
        return
    assert not (found.disputes or found.missing)
    result = [{**each.keys, **found.copies.get(each.name, {})} for each in machines]
    assert result == [others() | files(each) for each in expected.split()]


def test_an_offline_ca_key_is_no_damage() -> None:
    keys = {name: data for name, data in (others() | files("A")).items() if name != "ca.key"}
    found = lost_keys.find([Holding(name="cp-1", keys=keys), Holding(name="cp-2", keys=keys)])
    assert not (found.wrong or found.disputes or found.copies)
