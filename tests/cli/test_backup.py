"""`kubeboot backup`: a backup can be read with the right secret, and invalid input is refused."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import io
import json
import random
import re
import subprocess
import tracemalloc
from pathlib import Path
from unittest import mock

import pyrage
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from kubeboot.cluster.machine import cluster_access
from kubeboot.components.backup import archive, key_copy, saved_files
from kubeboot.components.backup.archive import Archive, SavedFile
from kubeboot.components.credentials import shared_certs
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.engine.step import CLUSTER, Ok
from kubeboot.engine.values import Values
from kubeboot.fleet.access import login
from kubeboot.operations.backup import contents
from kubeboot.pki import age
from tests.cli.support import Ran, run
from tests.fakes import backups
from tests.fakes.site import Site

pytestmark = pytest.mark.sim

SECRET = {"KUBEBOOT_PASSPHRASE": "correct hörse"}
IDENTITY = pyrage.x25519.Identity.generate()
RECIPIENT = str(IDENTITY.to_public())
FILE = "prod.backup"


@pytest.fixture(autouse=True)
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    """Use the in-memory control plane as the local machine."""
    site = backups.running_site()
    etcd = mock.Mock(status=lambda _: {"leader": "1"})
    etcd.snapshot.return_value = contextlib.nullcontext([backups.snapshot_of(site)])
    monkeypatch.setattr(cluster_access, "connect_etcd", lambda *_, **__: etcd)
    monkeypatch.setattr(login, "open_host", lambda *_: site.first.host)
    monkeypatch.setattr(age, "KDF_ROUNDS", 1)
    monkeypatch.chdir(tmp_path)
    Path("key.txt").write_text(f"\ufeff# created: today\r\n{IDENTITY}\r\n")
    return site


def create(*more: str) -> bytes:
    ran = run("backup", "create", FILE, *more, env=SECRET)
    assert ran.code == 0, ran.err
    return Path(FILE).read_bytes()


def verify(content: Archive) -> Ran:
    with Path(FILE).open("wb") as file:
        age.encrypt(archive.write(content), file, (RECIPIENT,))
    return run("backup", "verify", FILE, "--identity=key.txt")


def test_a_backup_shows_its_cluster_and_no_secret() -> None:
    assert b"shop" not in create() and Path(FILE).stat().st_mode & 0o777 == 0o600
    ran = run("backup", "show", FILE, "-o", "json", env=SECRET)
    shown = json.loads(ran.out)
    assert [each["name"] for each in shown["inventory"]] == ["cp-1", "w-1"]
    assert {ENCRYPTION_CONFIG, backups.CREDENTIALS} <= {*shown["files"]}
    assert "value-of-a-variable" not in ran.out and "PRIVATE" not in ran.out
    assert "cluster     shop\n" in run("backup", "show", FILE, env=SECRET).out
    assert run("backup", "extract", FILE, "etcd.db", env=SECRET).code == 0
    assert Path("etcd.db").stat().st_size == shown["snapshot"]["sizeBytes"]


def test_each_recipient_key_and_the_passphrase_can_decrypt_a_backup() -> None:
    key, openssh = Ed25519PrivateKey.generate(), serialization.PrivateFormat.OpenSSH
    protection = openssh.encryption_builder().kdf_rounds(1).build(b"of the key")
    Path("id").write_bytes(key.private_bytes(serialization.Encoding.PEM, openssh, protection))
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    Path("id.pub").write_bytes(public + b" me@laptop\r\n")
    create("--recipient", RECIPIENT, "--recipients-file=id.pub")
    assert run("backup", "verify", FILE, "--identity=key.txt").code == 0
    assert run("backup", "verify", FILE, "--identity=id", "--passphrase-file=-", stdin="of the key").code == 0
    for encoding in ("utf-8-sig", "utf-16"):
        assert (
            run(
                "backup", "verify", FILE, "--passphrase-file=-", stdin="correct hörse\r\n".encode(encoding)
            ).code
            == 0
        )


@pytest.mark.parametrize(
    ("line", "code", "says"),
    [
        (f"restore {FILE} --passphrase-file=key.txt", 1, "the passphrase is wrong"),
        (f"restore {FILE} --identity=key.txt", 1, "not encrypted for any of the given private keys"),
        (f"restore {FILE} --identity=-", 1, "neither an age identity"),
        (f"restore {FILE}", 2, "no terminal"),
        ("restore key.txt", 1, "does not start with the header of a backup"),
        (f"etcd snapshot status ./{FILE}", 1, "kubeboot backup extract"),
        ("backup verify .", 1, "not a regular file"),
        (f"backup create {FILE} --passphrase-file=key.txt", 2, "already exists"),
        ("backup create new", 2, "--recipient"),
        ("backup create new --passphrase-file=-", 2, "is empty"),
        ("backup create new --recipients-file=key.txt", 2, "is a private key"),
        ("backup create no/new --passphrase-file=key.txt", 1, "cannot be written"),
    ],
)
def test_wrong_input_is_refused(site: Site, line: str, code: int, says: str) -> None:
    create()
    before, ran = site.save(), run(*line.split())
    assert ran.code == code and says in ran.err and str(IDENTITY) not in ran.err, ran.err
    assert site.save() == before and {path.name for path in Path().iterdir()} == {FILE, "key.txt"}


def test_damage_anywhere_is_found_and_not_blamed_on_the_passphrase() -> None:
    data, draw = create(), random.Random(48)  # noqa: S311
    for place in (*draw.sample(range(900), 15), *draw.sample(range(len(data)), 5), len(data) - 1):
        for damaged in (data[:place], data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]):
            with pytest.raises(age.Damaged):
                age.decrypt(io.BytesIO(damaged), io.BytesIO(), (), lambda: SECRET["KUBEBOOT_PASSPHRASE"])


def test_no_backup_is_written_if_any_required_file_is_missing(site: Site) -> None:
    files = site.first.host.files
    for path in saved_files.required(contents.examine(backups.archive_of(site)).spec):
        with mock.patch.dict(files):
            del files[path]
            ran = run("backup", "create", FILE, env=SECRET)
        assert ran.code == 1 and f"lacks {path}" in ran.err and not Path(FILE).exists()


def test_encrypted_secrets_need_their_current_or_retired_key_in_the_backup(site: Site) -> None:
    content = backups.archive_of(site)
    files = {**content.files, ENCRYPTION_CONFIG: SavedFile(shared_certs.new_encryption_config("new"))}
    assert "encrypted with a key that is not in" in verify(dataclasses.replace(content, files=files)).err
    files["/etc/kubernetes/pki/encryption-until-today.yaml"] = content.files[ENCRYPTION_CONFIG]
    assert verify(dataclasses.replace(content, files=files)).code == 0


def test_a_truncated_snapshot_and_a_later_format_are_refused(site: Site) -> None:
    assert "checksum" in verify(Archive("cp-1", {}, io.BytesIO(backups.snapshot_of(site)[:-512]))).err
    with mock.patch.object(archive, "manifest", return_value='{"format": 2, "kubebootVersion": "9.0"}'):
        assert "needs kubeboot 9.0" in verify(backups.archive_of(site)).err


def test_the_backup_of_an_etcd_machine_finds_the_current_keys_in_its_snapshot(site: Site) -> None:
    def from_etcd_machine() -> Ran:
        return verify(Archive("e-1", {}, io.BytesIO(backups.snapshot_of(site))))

    assert "it lacks" in from_etcd_machine().err
    paths, target = tuple(backups.archive_of(site).files), site.first.target(CLUSTER)
    step = key_copy.EnsureKeyCopy(id="a/b", title="", on=CLUSTER, paths=paths, recipients=(RECIPIENT,))
    for name in ("first", "rotated"):
        target.host.write(ENCRYPTION_CONFIG, shared_certs.new_encryption_config(name))
        assert step.check(target.view, Values()) != Ok()
        step.apply(target, Values())
        assert step.check(target.view, Values()) == Ok() and from_etcd_machine().code == 0


def test_the_encryption_library_does_not_swallow_a_failed_last_write() -> None:
    with pytest.raises(OSError, match="full"):
        age.encrypt((b"x",), mock.Mock(write=mock.Mock(side_effect=OSError("full"))), (RECIPIENT,))


def test_memory_does_not_grow_with_the_snapshot(site: Site) -> None:
    data = backups.snapshot_of(site)[:-32] + bytes(24 << 20)
    content = dataclasses.replace(
        backups.archive_of(site), snapshot=io.BytesIO(data + hashlib.sha256(data).digest())
    )
    verify(backups.archive_of(site))  # imports everything
    tracemalloc.start()
    try:
        assert verify(content).code == 0
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("created", "typed", "warning"),
    [
        ("caf\xe9", "cafe\u0301", ""),
        ("cafe\u0301", "caf\xe9 ", ""),
        ("\xe9e\u0301", "\xe9e\u0301", "mixes Unicode forms"),
        ("horse ", "horse ", "ends with whitespace"),
    ],
)
def test_a_passphrase_works_as_it_looks_or_gets_a_warning(created: str, typed: str, warning: str) -> None:
    ran = run("backup", "create", FILE, env={"KUBEBOOT_PASSPHRASE": created})
    assert warning in ran.err and ("the passphrase" in ran.err) == bool(warning)
    assert run("backup", "verify", FILE, env={"KUBEBOOT_PASSPHRASE": typed}).code == 0


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_second_byte_order_mark_is_no_part_of_the_passphrase(encoding: str) -> None:
    create()
    given = "\ufeffcorrect hörse\r\n".encode(encoding)
    assert run("backup", "verify", FILE, "--passphrase-file=-", stdin=given).code == 0


@pytest.mark.needs("linux")
@pytest.mark.parametrize(
    ("encoding", "with_zeros"),
    [("utf-16-le", "p\0w\0"), ("utf-16-be", "\0p\0w\0"), ("utf-32", "\0p\0w\0")],
)
def test_an_ambiguous_passphrase_file_is_refused_with_a_command_for_each_meaning(
    encoding: str, with_zeros: str
) -> None:
    """Backups exist whose passphrase is such a file read as UTF-8, or as UTF-16 after the bytes FF FE."""
    Path("my file").write_bytes("pw\n".encode(encoding))
    ran = run("backup", "create", FILE, "--passphrase-file=my file")
    assert ran.code == 2 and not Path(FILE).exists()
    commands = re.findall("`(.*?)`", ran.err)
    for command, passphrase in zip(commands, ("pw", with_zeros), strict=True):
        Path(FILE).unlink(missing_ok=True)
        assert run("backup", "create", FILE, "--passphrase-file=-", stdin=f"\ufeff{passphrase}").code == 0
        subprocess.run(("sh", "-c", command), check=True)
        assert run("backup", "verify", FILE, "--passphrase-file=NEW").code == 0


@pytest.mark.parametrize("option", ["--passphrase-file", "--recipients-file"])
@pytest.mark.parametrize(("lines", "words"), [(0, "is empty"), (20_000, "too large")])
def test_an_empty_or_oversized_file_is_refused(option: str, lines: int, words: str) -> None:
    Path("given").write_text(f"{RECIPIENT}\n" * lines)
    ran = run("backup", "create", FILE, option, "given")
    assert ran.code == 2 and words in ran.err and not Path(FILE).exists()
