"""The certificate renewal script, run by a real sh with the real openssl on temporary files."""

from __future__ import annotations

import base64
import datetime
import fcntl
import re
import subprocess
from pathlib import Path

import pytest

from kubeboot.base import clocks
from kubeboot.components.credentials import certificate_timer
from kubeboot.pki import build, inspect, kubeconfig, pem, profiles
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow, pytest.mark.needs("linux", "openssl")]

EXPIRY = Path(__file__).parents[3] / "templates/certificates/expiry.sh"
SITE = profiles.CertificateSettings("n" * 70, "10.0.0.11", "10.96.0.0/12,fd00::/108", "cluster.local")
ROWS = {row.name: row for row in profiles.CERTIFICATES}
ADMIN = profiles.IDENTITIES[0]


class Machine:
    """A PKI directory with CAs and with the certificates that a test creates."""

    def __init__(self, place: Path, algorithm: str = "ECDSA-P256") -> None:
        self.place, self.algorithm, self.now = place, algorithm, clocks.utc_now()
        self.settings: dict[str, str] = {}
        self.signers = {row.name: self.authority(row) for row in profiles.AUTHORITIES}

    @property
    def pki(self) -> Path:
        return self.place / "pki"

    def ago(self, days: float) -> datetime.datetime:
        return self.now - datetime.timedelta(days=days)

    def authority(self, row: profiles.Authority, days: int = 3650) -> build.KeyPair:
        key = build.new_key(self.algorithm)
        made = build.authority(row.common_name, key, days=days, at=self.ago(500))
        return self.write(row.file, build.KeyPair(made, pem.encode_key(key)))

    def write(self, file: str, pair: build.KeyPair) -> build.KeyPair:
        (self.pki / file).parent.mkdir(parents=True, exist_ok=True)
        (self.pki / f"{file}.crt").write_bytes(pair.certificate)
        (self.pki / f"{file}.key").write_bytes(pair.key)
        return pair

    def sign(
        self, profile: profiles.Profile, age: float, signer: build.KeyPair | None = None
    ) -> build.KeyPair:
        key = build.new_key(self.algorithm)
        signer = signer or self.signers["ca"]
        made = build.certificate(profile, key.public_key(), signer, days=365, at=self.ago(age))
        return build.KeyPair(made, pem.encode_key(key))

    def leaf(self, name: str, age: float) -> build.KeyPair:
        row = ROWS[name]
        return self.write(row.file, self.sign(row.profile(SITE), age, self.signers[row.signer]))

    def run(self) -> subprocess.CompletedProcess[str]:
        settings = {
            "KUBEBOOT_RENEWAL_DIR": str(self.place),
            "KUBEBOOT_RENEWAL_KUBELET": str(self.place / "kubelet.pem"),
            "KUBEBOOT_RENEWAL_LOCK": str(self.place / "lock"),
            "RUNTIME_DIRECTORY": str(self.place),
            **self.settings,
        }
        command = ["/bin/sh", "-c", certificate_timer.script()]
        return subprocess.run(command, env=settings, capture_output=True, text=True)

    def problems(self, name: str, renew_days: int = 364) -> tuple[str, ...]:
        """Return the problems that kubeboot's steps find, including an expiry within `renew_days`."""
        row = ROWS[name]
        certificate, key = (self.pki / f"{row.file}.{kind}" for kind in ("crt", "key"))
        return inspect.problems(
            certificate.read_bytes(), key.read_bytes(), row.profile(SITE),
            self.signers[row.signer].certificate, at=clocks.utc_now(), renew_days=renew_days,
        )  # fmt: skip

    def names(self) -> set[str]:
        return {str(path.relative_to(self.place)) for path in self.place.rglob("*")}


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize("algorithm", ["ECDSA-P256", long("RSA-2048")])
def test_only_certificates_in_the_last_third_of_their_validity_are_renewed(
    tmp_path: Path, algorithm: str
) -> None:
    machine = Machine(tmp_path, algorithm)
    young, old = machine.leaf("etcd-peer", 200), machine.leaf("apiserver", 290)
    expired = machine.leaf("front-proxy-client", 400)
    (machine.pki / "apiserver.crt").chmod(0o640)
    before = machine.names()
    done = machine.run()
    assert (done.returncode, done.stderr) == (0, "")
    assert [line.split(",")[0].split("/")[-1] for line in done.stdout.splitlines()] == [
        "apiserver.crt",
        "front-proxy-client.crt",
    ]
    assert machine.problems("apiserver") == machine.problems("front-proxy-client") == ()
    assert (machine.pki / "etcd/peer.crt").read_bytes() == young.certificate
    assert (machine.pki / "apiserver.key").read_bytes() == old.key
    assert (machine.pki / "front-proxy-client.key").read_bytes() == expired.key
    assert (machine.pki / "apiserver.crt").stat().st_mode & 0o777 == 0o640
    assert machine.names() == before
    assert machine.run().stdout == "", "once is enough"


@pytest.mark.parametrize("name", ["admin", "controller-manager", "scheduler"])
def test_renewing_a_kubeconfig_changes_only_its_certificate(machine: Machine, name: str) -> None:
    pair, other = machine.sign(ADMIN.profile, 300), machine.sign(profiles.Profile("jane"), 1)
    config = kubeconfig.Kubeconfig(
        "k", "https://10.0.0.11:8443", machine.signers["ca"].certificate, "me", pair.certificate, pair.key
    )
    text = kubeconfig.encode(config) + b"# mine\n"
    conf = machine.place / f"{name}.conf"
    conf.write_bytes(text)
    conf.chmod(0o600)
    machine.write("jane", other)
    assert machine.run().returncode == 0
    new = kubeconfig.decode(conf.read_bytes())
    assert inspect.problems(
        new.certificate, new.key, ADMIN.profile, machine.signers["ca"].certificate,
        at=clocks.utc_now(), renew_days=364,
    ) == ()  # fmt: skip
    encode = base64.b64encode
    assert conf.read_bytes() == text.replace(encode(pair.certificate), encode(new.certificate))
    assert conf.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(("age", "renewed"), [(360, False), (370, True)])
def test_a_kubelets_certificate_is_renewed_once_it_has_expired(
    machine: Machine, age: int, renewed: bool
) -> None:
    pair = machine.sign(profiles.kubelet_profile("cp-1"), age)
    (machine.place / "kubelet-1.pem").write_bytes(pair.certificate + pair.key)
    (machine.place / "kubelet.pem").symlink_to("kubelet-1.pem")
    assert machine.run().returncode == 0
    data = (machine.place / "kubelet.pem").read_bytes()
    assert (data != pair.certificate + pair.key) == renewed
    assert data.endswith(pair.key)
    assert (machine.place / "kubelet.pem").is_symlink()


@pytest.mark.parametrize("content", [b"", None], ids=["empty", "gone"])
def test_a_kubelet_whose_certificate_is_lost_gets_another_one(
    machine: Machine, content: bytes | None
) -> None:
    """A power loss can cause this. No static pod starts without the kubelet's certificate."""
    store = machine.place / "pki"
    machine.settings["KUBEBOOT_RENEWAL_KUBELET"] = str(store / "current.pem")
    (store / "current.pem").symlink_to("client.pem")
    if content is not None:
        (store / "client.pem").write_bytes(content)
    done = machine.run()
    assert done.returncode == 1, "nobody knows the Node's name"
    assert "client.pem is not a readable certificate; to get a new one, repeat the command" in done.stderr
    flags = machine.place / "kubeadm-flags.env"
    flags.write_text(f'KUBELET_KUBEADM_ARGS="--hostname-override={"n" * 63} --node-ip=10.0.0.11"\n')
    done = machine.run()
    assert (done.returncode, done.stderr) == (0, "")
    data = (store / "client.pem").read_bytes()
    profile, signer = profiles.kubelet_profile("n" * 63), machine.signers["ca"].certificate
    assert inspect.problems(data, data, profile, signer, at=clocks.utc_now(), renew_days=364) == ()
    assert (store / "client.pem").stat().st_mode & 0o777 == 0o600 or content is not None
    (machine.pki / "ca.key").unlink()
    (store / "client.pem").write_bytes(b"")
    assert "client.pem is not a readable certificate" in machine.run().stderr


def test_without_the_ca_key_the_script_only_warns(machine: Machine) -> None:
    machine.leaf("apiserver", 290)
    old = machine.leaf("apiserver-kubelet-client", 320.5)
    (machine.pki / "ca.key").unlink()
    done = machine.run()
    assert (done.returncode, done.stdout) == (0, "")
    (line,) = done.stderr.splitlines()
    assert "apiserver-kubelet-client.crt expires in 44 days, and the key of its CA is not" in line
    assert (machine.pki / "apiserver-kubelet-client.crt").read_bytes() == old.certificate


def test_a_certificate_of_another_ca_is_left_alone(machine: Machine) -> None:
    foreign = Machine(machine.place / "other").sign(profiles.Profile("x"), 320)
    machine.write("apiserver", foreign)
    assert machine.run().returncode == 0
    assert (machine.pki / "apiserver.crt").read_bytes() == foreign.certificate


def test_a_wrong_key_or_a_damaged_file_is_an_error_and_the_others_are_renewed(machine: Machine) -> None:
    old = machine.leaf("apiserver", 300)
    machine.leaf("front-proxy-client", 300)
    machine.leaf("scheduler", 300)
    (machine.pki / "apiserver.key").write_bytes(pem.encode_key(build.new_key()))
    (machine.pki / "etcd/server.crt").write_text("-----BEGIN")
    done = machine.run()
    assert done.returncode == 1
    assert "apiserver.crt does not match its private key" in done.stderr
    assert "server.crt is not a readable certificate" in done.stderr
    assert (machine.pki / "apiserver.crt").read_bytes() == old.certificate
    assert machine.problems("front-proxy-client") == machine.problems("scheduler") == ()


def test_a_renewed_certificate_expires_no_later_than_its_ca(machine: Machine) -> None:
    machine.signers["ca"] = machine.authority(profiles.AUTHORITIES[0], days=600)
    machine.leaf("apiserver", 300)
    assert machine.run().returncode == 0
    new, ca = (
        pem.certificates((machine.pki / f"{name}.crt").read_bytes())[0] for name in ("apiserver", "ca")
    )
    assert new.not_valid_after_utc == ca.not_valid_after_utc
    assert machine.run().stdout == "", "there is no more to gain"


def _wrap(machine: Machine, name: str, text: str) -> None:
    """Put a fake command with this name first on the script's PATH."""
    (machine.place / "bin").mkdir(exist_ok=True)
    (machine.place / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
    (machine.place / "bin" / name).chmod(0o755)
    machine.settings["KUBEBOOT_RENEWAL_PATH"] = f"{machine.place}/bin:/usr/bin:/bin"


def test_a_full_disk_leaves_the_old_certificate(machine: Machine) -> None:
    old, before = machine.leaf("apiserver", 300), machine.names()
    _wrap(
        machine,
        "cat",
        'case $1 in */new.crt) echo "no space left on device" >&2; exit 1;; esac; exec /bin/cat "$@"',
    )
    done = machine.run()
    assert done.returncode == 1
    assert "apiserver.crt cannot be written; the old file is unchanged" in done.stderr
    assert (machine.pki / "apiserver.crt").read_bytes() == old.certificate
    assert machine.names() - before == {"bin", "bin/cat"}


@pytest.mark.parametrize("command", ["cat", long("sync"), long("mv")])
def test_a_kill_between_writes_leaves_a_working_certificate(machine: Machine, command: str) -> None:
    old = machine.leaf("apiserver", 300)
    _wrap(
        machine, command, f'case "$*" in *new.crt|*renewing*) kill -9 $PPID;; esac; exec /bin/{command} "$@"'
    )
    assert machine.run().returncode == -9
    assert (machine.pki / "apiserver.crt").read_bytes() == old.certificate or not machine.problems(
        "apiserver"
    )
    machine.settings.clear()
    assert machine.run().returncode == 0
    assert machine.problems("apiserver") == ()
    assert not [name for name in machine.names() if name.endswith("renewing")]


# The clock


def _shift(machine: Machine, days: int, until: str = "false") -> None:
    """Shift the clock ahead by `days` until the command `until` succeeds."""
    shifted = f"echo $(($(/bin/date +%s) + {days} * 86400))"
    _wrap(machine, "date", f'if [ "$*" = +%s ] && ! {until}; then {shifted}; else exec /bin/date "$@"; fi')


def dates(machine: Machine, name: str) -> tuple[datetime.datetime, datetime.datetime]:
    leaf = pem.certificates((machine.pki / f"{ROWS[name].file}.crt").read_bytes())[0]
    return leaf.not_valid_before_utc, leaf.not_valid_after_utc


def test_a_certificate_from_the_future_is_replaced_and_keeps_its_expiry_date(machine: Machine) -> None:
    machine.leaf("apiserver", -260)
    kubelet = machine.sign(profiles.kubelet_profile("cp-1"), -260)
    (machine.place / "kubelet.pem").write_bytes(kubelet.certificate + kubelet.key)
    _, end = dates(machine, "apiserver")
    done = machine.run()
    assert (done.returncode, done.stdout.count("renewed")) == (0, 2)
    assert machine.problems("apiserver") == ()
    assert dates(machine, "apiserver")[1] == end
    data = (machine.place / "kubelet.pem").read_bytes()
    assert pem.certificates(data)[0].not_valid_before_utc < clocks.utc_now()
    assert machine.run().stdout == "", "once is enough"


def test_a_clock_that_is_behind_does_not_shorten_a_certificate(machine: Machine) -> None:
    machine.leaf("apiserver", 10)
    _, end = dates(machine, "apiserver")
    _shift(machine, -400)
    assert machine.run().returncode == 0
    assert dates(machine, "apiserver")[1] == end
    assert machine.problems("apiserver", 0) == ()


def test_a_shorter_configured_validity_does_not_shorten_a_certificate(machine: Machine) -> None:
    machine.settings["KUBEBOOT_RENEWAL_VALIDITY"] = str(30 * 86400)
    machine.leaf("apiserver", 300)
    assert machine.run().stdout == ""
    machine.leaf("apiserver", 340)
    assert "renewed" in machine.run().stdout


def test_the_script_waits_for_time_synchronization_after_a_boot(machine: Machine) -> None:
    old = machine.leaf("apiserver", 10)
    synchronized = f"test -s {machine.place}/slept"
    state = f"if {synchronized}; then echo NTPSynchronized=yes; else echo NTPSynchronized=no; fi"
    _wrap(machine, "timedatectl", f"echo NTP=yes; {state}")
    _wrap(machine, "sleep", f"echo $1 >>{machine.place}/slept")
    _shift(machine, 300, until=synchronized)
    machine.settings["KUBEBOOT_RENEWAL_PATIENCE"] = str(10**9)
    done = machine.run()
    assert (done.returncode, done.stderr) == (0, "")
    assert "waiting until the clock is synchronized" in done.stdout
    assert (machine.pki / "apiserver.crt").read_bytes() == old.certificate


@pytest.mark.parametrize(
    ("state", "patience"),
    [("NTP=yes; echo NTPSynchronized=no", 0), ("NTP=no; echo NTPSynchronized=no", 10**9)],
)
def test_a_machine_without_time_synchronization_uses_its_own_clock(
    machine: Machine, state: str, patience: int
) -> None:
    machine.leaf("apiserver", 300)
    _wrap(machine, "timedatectl", f"echo {state}")
    _wrap(machine, "sleep", "kill $PPID")
    machine.settings["KUBEBOOT_RENEWAL_PATIENCE"] = str(patience)
    assert machine.run().returncode == 0
    assert machine.problems("apiserver") == ()


def test_nothing_is_renewed_while_the_clock_is_before_the_validity_of_the_ca(machine: Machine) -> None:
    machine.leaf("apiserver", 10)
    before = (machine.pki / "apiserver.crt").read_bytes()
    _shift(machine, -600)
    done = machine.run()
    assert (
        done.returncode == 1
        and "nothing is renewed: " in done.stderr
        and "ca.crt is not valid" in done.stderr
    )
    assert (machine.pki / "apiserver.crt").read_bytes() == before


def test_with_an_old_openssl_the_script_recommends_certs_renew(machine: Machine) -> None:
    machine.leaf("apiserver", 300)
    _wrap(machine, "openssl", "echo OpenSSL 1.1.1w")
    done = machine.run()
    assert (done.returncode, done.stdout) == (0, "")
    assert "`kubeboot certs renew` renews them" in done.stderr


def test_nothing_is_renewed_while_kubeboot_holds_the_machine_lock(machine: Machine) -> None:
    machine.leaf("apiserver", 300)
    with (machine.place / "lock").open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        done = machine.run()
    assert "kubeboot is changing this machine" in done.stdout
    assert machine.problems("apiserver") != ()


def test_the_expiry_dates_of_readable_certificates_are_exported(tmp_path: Path) -> None:
    machine, script, metrics = Machine(tmp_path), EXPIRY, tmp_path / "metrics"
    data = base64.b64encode(machine.leaf("apiserver", 355).certificate).decode()
    (tmp_path / "admin.conf").write_text(f"    client-certificate-data: {data}\n")
    (machine.pki / "front-proxy-ca.crt").write_text("damaged")
    subprocess.run(("/bin/sh", script, tmp_path, metrics), check=True, umask=0o077)

    def days(metric: str, since: float = 0) -> dict[str, int]:
        found = re.findall(rf'{metric}_seconds{{path="{tmp_path}/(.+)"}} (\d+)', metrics.read_text())
        return {path: round((int(value) - since) / 86400) for path, value in found}

    left = {"admin.conf": 10, "pki/apiserver.crt": 10, "pki/ca.crt": 3150, "pki/etcd/ca.crt": 3150}
    assert days("expiry_timestamp", machine.now.timestamp()) == left
    assert days("lifetime")["admin.conf"] == 365
    assert metrics.stat().st_mode & 0o777 == 0o644
