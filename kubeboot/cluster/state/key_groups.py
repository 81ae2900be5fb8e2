"""The shared files that belong together, and the different versions of them that the machines have."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.state.holding import Holding
from kubeboot.components.credentials import shared_certs
from kubeboot.components.credentials.certificates import can_read
from kubeboot.components.rotation import rotation_steps
from kubeboot.engine.edits import fingerprints
from kubeboot.pki import pem, sealed, stored_secret
from kubeboot.pki.build import KeyPair


@dataclasses.dataclass(frozen=True)
class Group:
    """A private key with its certificate or public key. `subject` is its name in `certs rotate-ca`."""

    subject: str
    public: str
    """Empty for the encryption key."""
    key: str

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(filter(None, (self.public, self.key)))

    @property
    def is_authority(self) -> bool:
        return self.public.endswith("ca.crt")

    def files(self, version: KeyPair) -> dict[str, bytes]:
        """Return the halves that this version has, by name."""
        halves = ((self.public, version.certificate), (self.key, version.key))
        return {name: data for name, data in halves if name and data}

    def read(self, files: Mapping[str, bytes]) -> KeyPair:
        """Return a machine's version, without the halves that do not parse."""
        halves = ((name, files.get(name, b"")) for name in (self.public, self.key))
        return KeyPair(*(data if parses(name, data) else b"" for name, data in halves))

    def is_whole(self, version: KeyPair) -> bool:
        return shared_certs.is_pair(version.certificate, version.key) if self.public else bool(version.key)

    def differing(self, files: Mapping[str, bytes], version: KeyPair) -> tuple[str, ...]:
        """Return the halves of the version that are missing in these files, or have other content."""
        return tuple(
            n for n, data in self.files(version).items() if files.get(n, b"").strip() != data.strip()
        )


CA = Group(rotation_steps.CA, "ca.crt", "ca.key")
FRONT_PROXY = Group(rotation_steps.FRONT_PROXY, "front-proxy-ca.crt", "front-proxy-ca.key")
ETCD = Group(rotation_steps.ETCD, "etcd/ca.crt", "etcd/ca.key")
SA = Group(rotation_steps.SA, *shared_certs.SA)
ENCRYPTION = Group(rotation_steps.ENCRYPTION, "", sealed.ENCRYPTION_CONFIG)
GROUPS = (ETCD, CA, FRONT_PROXY, SA, ENCRYPTION)
CLIENT = Group("", *sealed.EXTERNAL_ETCD_FILES[1:])
"""The API server's certificate for an external etcd. Machines may have different valid ones."""
CLIENT_CA = sealed.EXTERNAL_ETCD_FILES[0]


def parses(name: str, data: bytes) -> bool:
    """Return whether this is well-formed content for the shared file."""
    if name == sealed.ENCRYPTION_CONFIG:
        return stored_secret.is_configuration(data)
    if name.endswith(".key"):
        return can_read(pem.private_key, data)
    return can_read(pem.public_keys if name.endswith(".pub") else pem.certificates, data)


def holders(machines: Sequence[Holding]) -> Iterator[tuple[Group, Sequence[Holding]]]:
    """Yield each group with the machines that need it. They may have lost the settings that say so."""
    planes = [each for each in machines if each.role != "etcd"]
    members = [each for each in machines if each.role == "etcd"]
    known = [each.settings.api_server.encrypt_secrets for each in planes if each.settings]
    encrypts = any(known or (path_of(each, ENCRYPTION.key) in each.written for each in planes))
    special = {ETCD: members or [each for each in planes if not each.external]}
    special[ENCRYPTION] = planes if encrypts else []
    yield from ((group, peers) for group in GROUPS if (peers := special.get(group, planes)))


def path_of(machine: Holding, name: str) -> str:
    """Return where the machine keeps a shared file."""
    return cluster_access.shared_file_paths(machine.external)[name]


def is_recorded(machine: Holding, name: str, data: bytes) -> bool | None:
    """Return whether kubeboot last wrote this content there, or None if the journal does not say."""
    path = path_of(machine, name)
    recorded = {version.fingerprint for version in machine.written.get(path, ())}
    return fingerprints.of_content(path, data) in recorded if recorded else None


def is_in_doubt(names: Iterable[str], peers: Sequence[Holding]) -> bool:
    """Return whether the machines' files alone leave a question. An offline CA key leaves none."""
    for name in names:
        copies = [each.keys.get(name, b"") for each in peers]
        if name.endswith("ca.key") and not any(copies):
            continue
        is_edited = any(is_recorded(each, name, copies[0]) is False for each in peers)
        if len({data.strip() for data in copies}) > 1 or is_edited or not parses(name, copies[0]):
            return True
    return False


def versions(group: Group, peers: Sequence[Holding], spares: Iterable[bytes]) -> tuple[KeyPair, ...]:
    """Return every pair that the machines' halves form, and the halves without a partner.

    A spare counts only if it completes a half, or if it is the very file that a journal has recorded.
    """
    spares = tuple(spares)

    def halves(name: str) -> tuple[list[bytes], list[bytes]]:
        others = [data for data in spares if name and parses(name, data)]
        own = [data for each in peers if name and parses(name, data := each.keys.get(name, b""))]
        own += (data for data in others if any(is_recorded(each, name, data) for each in peers))
        return [*{data.strip(): data for data in reversed(own)}.values()][::-1], others

    (publics, spare_publics), (keys, spare_keys) = halves(group.public), halves(group.key)
    found = [KeyPair(public, _partner(public, (*keys, *spare_keys))) for public in publics]
    for key in keys:
        if not any(shared_certs.is_pair(public, key) for public in publics):
            derived = (pem.encode_public_key(pem.private_key(key).public_key()),) if group == SA else ()
            matching = (each for each in (*derived, *spare_publics) if shared_certs.is_pair(each, key))
            found.append(KeyPair(next(matching, b""), key))
    return tuple(dict.fromkeys(found))


def _partner(public: bytes, keys: Sequence[bytes]) -> bytes:
    """The first entry of a bundle belongs to the key that signs."""
    first = b"".join(pem.blocks(public, "")[:1])
    matching = (key for part in (first, public) for key in keys if shared_certs.is_pair(part, key))
    return next(matching, b"")
