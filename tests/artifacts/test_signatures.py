"""With a configured key, only a bundle that this key has signed is used."""

from __future__ import annotations

import dataclasses
import json
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from kubeboot.artifacts import bundle_writer, signatures, sources
from kubeboot.artifacts.bundle import HEAD_SIZE, Bundle
from kubeboot.base import errors
from kubeboot.cluster.machine import artifact_source
from kubeboot.config import layers
from kubeboot.config.spec import Artifacts, ClusterSpec
from kubeboot.engine.events import Event, Notice
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.kube.objects import configmaps
from tests.artifacts.bundle_contents import CONTENTS
from tests.artifacts.test_commands import Desk, desk  # noqa: F401 - a fixture
from tests.cli.support import run
from tests.fakes import typed
from tests.fakes.site import Site
from tests.fakes.typed_worlds import text

pytestmark = [pytest.mark.sim, pytest.mark.needs("ssh-keygen")]


def new_key(path: Path, kind: str = "ed25519") -> Path:
    subprocess.run(("ssh-keygen", "-q", "-t", kind, "-N", "", "-C", "a test", "-f", path), check=True)
    return path


@dataclasses.dataclass(frozen=True)
class Signed:
    bundle: Path
    key: Path
    public: Path
    signature: Path

    @property
    def settings(self) -> dict[str, object]:
        return {"artifacts": {"bundle": str(self.bundle), "bundleKeyFile": str(self.public)}}

    @property
    def spec(self) -> ClusterSpec:
        return typed.read(text(self.settings)).spec


@pytest.fixture
def signed(tmp_path: Path) -> Signed:
    bundle, key = tmp_path / "site.bundle", new_key(tmp_path / "key")
    bundle_writer.write(bundle, CONTENTS)
    return Signed(bundle, key, tmp_path / "key.pub", signatures.sign(bundle, key))


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def sign_for_git(signed: Signed) -> None:
    signed.signature.unlink()
    subprocess.run(
        ("ssh-keygen", "-q", "-Y", "sign", "-n", "git", "-f", signed.key, signed.bundle), check=True
    )


FAULTS: dict[str, Callable[[Signed], object]] = {
    "first byte": lambda s: flip(s.bundle, 0),
    "byte in the middle": lambda s: flip(s.bundle, s.bundle.stat().st_size // 2),
    "last byte": lambda s: flip(s.bundle, -1),
    "another intact bundle": lambda s: bundle_writer.write(
        s.bundle, dataclasses.replace(CONTENTS, images=CONTENTS.images[1:])
    ),
    "no signature": lambda s: s.signature.unlink(),
    "empty signature": lambda s: s.signature.write_text(""),
    "changed signature": lambda s: flip(s.signature, -45),
    "another signer": lambda s: signatures.sign(s.bundle, new_key(s.key.with_name("other"))),
    "another namespace": sign_for_git,
    "no key file": lambda s: s.public.unlink(),
    "empty key file": lambda s: s.public.write_text("# nothing\n"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_is_refused_even_after_an_earlier_success(signed: Signed, fault: str) -> None:
    spec = signed.spec
    assert sources.select_source(spec, "amd64").catalog() == Bundle(signed.bundle).catalog()
    FAULTS[fault](signed)
    for use in (
        lambda: sources.select_source(spec, "amd64"),
        lambda: sources.select_source(spec, "amd64", offline=True),
        lambda: ArtifactSources(spec, lambda event: None, dry_run=False).source("amd64"),
    ):
        with pytest.raises(errors.ConfigInvalid) as caught:
            use()
        assert caught.value.reason == "KB_SIGNATURE"


@pytest.mark.parametrize("fault", ["last byte", "no signature", "another signer"])
@pytest.mark.parametrize("command", ["init", "join", "etcd init", "up"])
def test_commands_refuse_before_they_change_a_machine(signed: Signed, command: str, fault: str) -> None:
    FAULTS[fault](signed)
    site, document = Site(), text(signed.settings)
    before = {name: dict(world.host.files) for name, world in site.worlds.items()}
    commands = {
        "init": lambda: typed.type_init(site.first, document),
        "join": lambda: typed.type_join(site.worker, document),
        "etcd init": lambda: typed.type_etcd(site.first, document),
        "up": lambda: site.up(signed.settings),
    }
    with pytest.raises(errors.ConfigInvalid) as caught:
        commands[command]()
    assert caught.value.reason == "KB_SIGNATURE"
    assert {name: dict(world.host.files) for name, world in site.worlds.items()} == before


@pytest.mark.parametrize("command", ["init", "join", "up", "upgrade apply", "restore", "bundle verify"])
def test_commands_have_the_bundle_key_flag(command: str) -> None:
    assert "--bundle-key" in run(*command.split(), "--help").out


def test_a_joining_machine_has_its_own_key_and_the_cluster_stores_none(signed: Signed) -> None:
    assert typed.read(text(signed.settings), layers.JOIN).spec.artifacts == signed.spec.artifacts
    assert list(configmaps.cluster_document(signed.spec, "192.0.2.1:8443")["artifacts"]) == [
        "imageRepository"
    ]


def test_a_bundle_that_is_replaced_after_its_verification_is_refused(
    signed: Signed, monkeypatch: pytest.MonkeyPatch
) -> None:
    verified = signatures.verify(signed.bundle, signed.public)
    monkeypatch.setattr(signatures, "verify", lambda *_: verified)
    FAULTS["another intact bundle"](signed)
    with pytest.raises(errors.ConfigInvalid, match="not the one that was signed"):
        sources.select_source(signed.spec, "amd64")


def test_a_large_file_is_verified_to_its_end(signed: Signed) -> None:
    signed.bundle.write_bytes(bytes(HEAD_SIZE + 100_000))
    signatures.sign(signed.bundle, signed.key)
    signatures.verify(signed.bundle, signed.public)
    for fault in ("last byte", "empty signature"):
        FAULTS[fault](signed)
        with pytest.raises(errors.ConfigInvalid, match="no valid signature"):
            signatures.verify(signed.bundle, signed.public)


@pytest.mark.parametrize("kind", ["ed25519", "ecdsa", "rsa"])
def test_a_plain_ssh_keygen_signature_by_any_key_in_the_key_file_is_accepted(
    signed: Signed, kind: str
) -> None:
    other = new_key(signed.key.with_name("other"), kind)
    signed.public.write_text(f"# keys\n{signed.public.read_text()}\n{Path(f'{other}.pub').read_text()}")
    signed.signature.unlink()
    subprocess.run(
        ("ssh-keygen", "-q", "-Y", "sign", "-n", "kubeboot-bundle", "-f", other, signed.bundle), check=True
    )
    listed = subprocess.run(("ssh-keygen", "-l", "-f", other), capture_output=True, text=True, check=True)
    assert signatures.verify(signed.bundle, signed.public).fingerprint == listed.stdout.split()[1]


def test_a_private_key_is_refused_and_not_printed(signed: Signed) -> None:
    ran = run("bundle", "verify", str(signed.bundle), "--bundle-key", str(signed.key))
    assert ran.code == 4
    assert "is not an OpenSSH public key" in ran.err
    assert signed.key.read_text().splitlines()[3] not in f"{ran.err}{ran.log}"


@pytest.mark.parametrize("field", ["bundle", "directory"])
def test_a_directory_does_not_bypass_the_signature_check(signed: Signed, tmp_path: Path, field: str) -> None:
    settings = Artifacts(bundle_key_file=str(signed.public), **{field: str(tmp_path)})
    with pytest.raises(errors.ConfigInvalid, match="only a bundle file can be signed"):
        sources.select_source(ClusterSpec(artifacts=settings), "amd64")


def test_a_key_without_a_bundle_gives_a_warning(signed: Signed, tmp_path: Path) -> None:
    settings = Artifacts(bundle_key_file=str(signed.public), lock_file=str(tmp_path / "lock.yaml"))
    events: list[Event] = []
    artifact_source.open_source(ClusterSpec(artifacts=settings), "amd64", events.append, dry=True)
    assert any(isinstance(event, Notice) and "bundle key" in event.message for event in events)


def test_ssh_keygen_is_needed_only_with_a_key(signed: Signed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda name: None)
    sources.select_source(ClusterSpec(artifacts=Artifacts(bundle=str(signed.bundle))), "amd64")
    with pytest.raises(errors.ConfigInvalid, match="ssh-keygen is not installed"):
        sources.select_source(signed.spec, "amd64")


def test_the_command_line_signs_and_verifies(desk: Desk) -> None:  # noqa: F811
    file, key = desk.root / "site.bundle", new_key(desk.root / "key")
    create = ("bundle", "create", "--arch", "amd64", "--to", str(file), "-o", "json", "--sign-key")
    assert desk(*create, f"{key}-missing").code == 4
    assert desk.internet.asked == []
    assert json.loads(desk(*create, str(key)).out)["signature"] == f"{file}.sig"
    verify = ("bundle", "verify", str(file))
    assert "signed by SHA256:" in run(*verify, "--bundle-key", f"{key}.pub").out
    assert json.loads(run(*verify, "-o", "json").out)["signedBy"] is None
    other = f"{new_key(desk.root / 'other')}.pub"
    desk.configure(bundleKeyFile=other)
    desk.internet.asked.clear()
    for ran in (
        run(*verify, "--bundle-key", other),
        run(*verify, env={"KUBEBOOT_BUNDLE_KEY": other}),
        desk(*verify),
    ):
        assert (ran.code, ran.out) == (4, "")
        assert "KB_SIGNATURE" in ran.err
