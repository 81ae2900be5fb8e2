"""A backup with a passphrase is refused if its content was written without that passphrase."""

from __future__ import annotations

import base64
import hashlib
import io
import random
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pyrage
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from kubeboot.components.backup import archive
from kubeboot.pki import age
from tests.cli.support import run
from tests.cli.test_backup import FILE, IDENTITY, RECIPIENT, SECRET, create, site
from tests.fakes import backups
from tests.fakes.site import Site

__all__ = ["site"]
pytestmark = pytest.mark.sim

BEGIN, END = b"-----BEGIN OPENSSH PRIVATE KEY-----\n", b"-----END OPENSSH PRIVATE KEY-----\n"
EARLIER = Path(__file__).parents[1] / "golden/adopted-874e1e2c.backup"
COMMANDS = (
    "backup verify {}",
    "backup show {}",
    "backup extract {} etcd.db",
    "restore {}",
    "restore {} --drill",
)


def header(key: bytes) -> bytes:
    return b"kubeboot-backup/v1 sha256:" + hashlib.sha256(key).hexdigest().encode() + b"\n" + key


def split(backup: bytes) -> tuple[bytes, bytes]:
    """Return the OpenSSH key and the age file."""
    key, _, rest = backup.partition(b"\n")[2].partition(END)
    return key + END, rest


def decoded(key: bytes) -> bytes:
    return base64.b64decode(key.removeprefix(BEGIN).removesuffix(END))


def encrypt_to(key: bytes, content: bytes) -> bytes:
    """Encrypt to the public half of an OpenSSH key, which needs no passphrase."""
    data = decoded(key)
    public = base64.b64encode(data[data.index(b"\0\0\0\x0bssh-ed25519") :][:51]).decode()
    recipients = [pyrage.ssh.Recipient.from_str(f"ssh-ed25519 {public}"), IDENTITY.to_public()]
    return bytes(pyrage.encrypt(content, recipients))


def other_content(backup: bytes, content: bytes) -> bytes:
    return header(split(backup)[0]) + encrypt_to(split(backup)[0], content)


def key_without_passphrase(backup: bytes, content: bytes) -> bytes:
    key = Ed25519PrivateKey.generate().private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    )
    return header(key) + encrypt_to(key, content)


def seal_read_by_a_recipient(backup: bytes, content: bytes) -> bytes:
    return other_content(backup, content + pyrage.decrypt(split(backup)[1], [IDENTITY])[-512:])


@pytest.mark.parametrize("forge", [other_content, key_without_passphrase, seal_read_by_a_recipient])
def test_every_command_refuses_a_forged_backup(site: Site, forge: Callable[[bytes, bytes], bytes]) -> None:
    content = b"".join(archive.write(backups.archive_of(site))).replace(b'"cp-1", "eff', b'"cp-9", "eff')
    Path(FILE).write_bytes(forge(create("--recipient", RECIPIENT), content))
    before = site.save()
    for line in (*COMMANDS, "backup verify {} --identity=key.txt"):
        ran = run(*line.format(FILE).split(), env=SECRET)
        assert ran.code == 1 and "is not a usable backup" in ran.err and "passphrase" in ran.err, ran.err
    assert site.save() == before and not Path("etcd.db").exists()


def test_no_change_of_the_key_makes_a_backup_look_like_an_earlier_one() -> None:
    """The key's encryption is malleable, and anyone can compute its checksum."""
    age.encrypt([b"honest"], output := io.BytesIO(), (), "horse")
    data, draw = decoded(split(output.getvalue())[0]), random.Random(11)  # noqa: S311
    forged = encrypt_to(split(output.getvalue())[0], b"forged")
    rounds = range(63, 67)  # more of them would only be slow
    for place in draw.sample([each for each in range(len(data)) if each not in rounds], 40):
        changed = data[:place] + bytes([data[place] ^ 1 << draw.randrange(8)]) + data[place + 1 :]
        source, plain = io.BytesIO(header(BEGIN + base64.encodebytes(changed) + END) + forged), io.BytesIO()
        with pytest.raises((age.Forged, age.Damaged, age.WrongKey)):
            age.decrypt(source, plain, (), lambda: "horse")
        assert plain.getvalue() == b""


def test_a_warning_says_when_the_passphrase_has_proved_nothing() -> None:
    create("--recipient", RECIPIENT)
    assert run("backup", "verify", FILE, env=SECRET).err == ""
    assert run("backup", "verify", FILE, "--identity=key.txt", env=SECRET).err == ""
    ran = run("backup", "verify", FILE, "--identity=key.txt")
    assert ran.code == 0 and "does not prove who wrote it" in ran.err
    ran = run("backup", "verify", str(EARLIER), env={"KUBEBOOT_PASSPHRASE": "test"})
    assert ran.code == 0 and "warning:" in ran.err and "is from an earlier kubeboot" in ran.err
    Path(FILE).write_bytes(split(Path(FILE).read_bytes())[1])
    assert run("backup", "verify", FILE, "--identity=key.txt").err == "", "like a scheduled backup"
    assert "does not prove" in run("backup", "verify", FILE, "--identity=key.txt", env=SECRET).err


@pytest.mark.skipif(shutil.which("tar") is None, reason="needs tar")
def test_age_and_tar_unpack_a_sealed_backup() -> None:
    key, rest = split(create())
    unlocked = serialization.load_ssh_private_key(key, SECRET["KUBEBOOT_PASSPHRASE"].encode()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    )
    plain = pyrage.decrypt(rest, [pyrage.ssh.Identity.from_buffer(unlocked)])
    listed = subprocess.run(("tar", "-tf", "-"), input=plain, check=True, capture_output=True)
    assert {b"backup.json", b"etcd.db"} <= {*listed.stdout.split()} and not listed.stderr
