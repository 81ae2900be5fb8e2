"""kubeboot.pyz with real interpreters, and with Ansible installed for another Python. Needs no machines.

The interpreters are installed from conda-forge with micromamba, and are cached. Without micromamba, the
interpreters on the PATH are used, and the tests for the other versions are skipped.
"""

from __future__ import annotations

import getpass
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from packagelib import wheels

from kubeboot.base import yaml_text
from kubeboot.pki import inspect
from tests.cli.support import run
from tests.e2e.support.interpreters import User, old_ansible, python
from tests.fakes import downloads, sshd
from tests.fakes.internet import Internet, a_release
from tests.pyz_support import build_release

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SUPPORTED = [f"3.{minor}" for minor in wheels.MINORS]
UNSUPPORTED = ["3.6", "3.9", "3.10", "3.14t"]
"""SLES 15 and RHEL 8; RHEL 9 and Amazon Linux 2023; Ubuntu 22.04; a free-threaded build."""
HEAD = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster"}
CLUSTER = yaml_text.dump({**HEAD, "networking": {"dnsDomain": "from.stdin"}})


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, Path]]:
    """Build kubeboot.pyz, and yield its path and the directory that it unpacks to."""
    directory = tmp_path_factory.mktemp("pyz")
    yield build_release(directory / "tree"), directory / "cache"
    shutil.rmtree(directory)


@pytest.fixture
def user(built: tuple[Path, Path], tmp_path: Path) -> User:
    (tmp_path / "bin").mkdir()
    return User(*built, tmp_path)


supported = pytest.mark.parametrize("version", SUPPORTED)
unsupported = pytest.mark.parametrize("version", UNSUPPORTED)


@supported
def test_the_configuration_is_the_same(user: User, version: str) -> None:
    assert f"; Python {version}." in user.run(version, "version")
    (user.home / "cluster.yaml").write_text(CLUSTER)
    expected = run("config", "print", "--config", str(user.home / "cluster.yaml")).out
    assert "from.stdin" in expected
    assert user.run(version, "config", "print", "--config", "-", stdin=CLUSTER) == expected
    assert user.run(version, "config", "schema") == run("config", "schema").out


IMPORT_ALL = """
import importlib, pkgutil, kubeboot
names = [module.name for module in pkgutil.walk_packages(kubeboot.__path__, "kubeboot.")]
names = [name for name in names if not name.endswith(("__main__", ".ansible_lookup"))]
print(len([importlib.import_module(name) for name in (*names, "ansible_runner")]))
"""


@supported
def test_every_module_is_imported_without_a_warning(user: User, version: str) -> None:
    assert int(user.script(version, IMPORT_ALL)) > 300


CERTIFICATES = """
import json
from kubeboot.pki import build, pem, profiles
now, pairs = clocks.utc_now(), []
for algorithm in ("ECDSA-P256", "RSA-2048"):
    key, leaf_key = build.new_key(algorithm), build.new_key(algorithm)
    ca = build.KeyPair(build.authority("kubernetes", key, days=10, at=now), pem.encode_key(key))
    leaf = build.certificate(profiles.kubelet_profile("n"), leaf_key.public_key(), ca, days=1, at=now)
    pairs.append([leaf.decode(), ca.certificate.decode()])
print(json.dumps(pairs))
"""


@supported
def test_keys_and_certificates_are_created(user: User, version: str) -> None:
    """This test uses a script, because no command creates certificates without changing the machine."""
    pairs = json.loads(user.script(version, CERTIFICATES))
    assert [inspect.is_issued_by(leaf.encode(), ca.encode()) for leaf, ca in pairs] == [True, True]


@supported
def test_a_bundle_is_downloaded_over_tls_and_verified(user: User, version: str) -> None:
    (user.home / "ca.pem").write_bytes(downloads.authority().certificate)
    with Internet(a_release()).running() as internet:
        artifacts = {
            "mirrors": {site: list(urls) for site, urls in internet.mirrors().table.items()},
            "caFile": str(user.home / "ca.pem"),
            "cacheDir": str(user.home / "downloads"),
            "lockFile": str(user.home / "lock.yaml"),
        }
        (user.home / "cluster.yaml").write_text(yaml_text.dump({**HEAD, "artifacts": artifacts}))
        user.run(version, "bundle", "create", "--config", "cluster.yaml", "--arch", "amd64", "--to", "bundle")
    assert "valid; Kubernetes" in user.run(version, "bundle", "verify", "bundle")


@supported
def test_preflight_reports_this_machine(user: User, version: str) -> None:
    done = user.start(
        python(version), "-W", "error", user.file, "preflight", "--node-name", "n", "-o", "json"
    )
    assert done.returncode in (0, 3), done.stderr
    assert "findings" in json.loads(done.stdout.splitlines()[0])


@supported
def test_an_inventory_is_read_by_another_pythons_ansible_and_used_over_ssh(user: User, version: str) -> None:
    user.link(old_ansible())
    with sshd.running(user.home / "sshd") as server:
        server.make_key("locked", "a passphrase")
        shutil.copy(server.folder / "locked.pub", server.folder / "authorized_keys")
        (user.home / "ansible.cfg").write_text(f"[defaults]\nprivate_key_file={server.folder}/locked\n")
        (user.home / "hosts").write_text(
            f"[kube_control_plane]\nn1 ansible_host=127.0.0.1 ansible_user={getpass.getuser()} "
            f"ansible_port='{{{{ {server.port - 1} + 1 }}}}' "
            f"ansible_ssh_common_args='-o UserKnownHostsFile={server.folder}/known_hosts'\n"
        )
        command = ("exec", "-i", "hosts", "--ask-key-passphrase", "--", "expr", "6", "*", "7")
        assert "42" in user.run(version, *command, stdin="a passphrase\n")


def test_without_ansible_the_error_explains_what_to_install(user: User) -> None:
    (user.home / "hosts").touch()
    interpreter = python(SUPPORTED[-1])
    if interpreter.with_name("ansible-inventory").exists():
        pytest.skip(f"Ansible is installed beside {interpreter}")
    done = user.start(interpreter, user.file, "plan", "-i", "hosts", PATH=str(user.home / "bin"))
    assert done.returncode == 4 and "`pipx install ansible-core`" in done.stderr


@unsupported
def test_an_unsupported_python_starts_the_newest_supported_one(user: User, version: str) -> None:
    user.link(python(version), "python3")
    for each in SUPPORTED[-2:]:
        user.link(python(each))
    assert f"; Python {SUPPORTED[-1]}." in user.start(user.file, "version").stdout
    assert "from.stdin" in user.start(user.file, "config", "print", "--config", "-", stdin=CLUSTER).stdout
    wrong = user.start(user.file, "config", "validate", "grüße.yaml", LANG="C")
    assert wrong.returncode == 4 and "grüße.yaml" in wrong.stderr


@unsupported
def test_ctrl_c_reaches_the_second_interpreter(user: User, version: str) -> None:
    user.link(python(SUPPORTED[-1]))
    os.mkfifo(user.home / "pipe")
    with (
        subprocess.Popen(
            (python(version), user.file, "config", "validate", user.home / "pipe"),
            env=user.environment(),
            stderr=subprocess.PIPE,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        ) as process,
        (user.home / "pipe").open("w"),  # blocks until the command has opened the other end
    ):
        process.send_signal(signal.SIGINT)
        assert b"KB_INTERRUPTED" in process.communicate()[1]
    assert process.returncode == 130


ALONE = """
import runpy, sys
sys.path[0] = sys.argv[0] = sys.argv.pop(1)
from packagelib import advice, restart
restart.USUAL_DIRECTORIES, advice.OS_RELEASE = (), ["os-release"]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs kubeboot.pyz as if /usr/bin had no other Python."""


@unsupported
def test_without_a_supported_python_the_error_names_the_package_and_nothing_is_unpacked(
    user: User, version: str
) -> None:
    (user.home / "os-release").write_text('ID="rocky"\nVERSION_ID="9.6"\n')
    unused = user.home / "cache"
    done = user.start(python(version), "-c", ALONE, user.file, "version", PATH="", KUBEBOOT_CACHE=str(unused))
    assert (done.returncode, done.stdout) == (3, "")
    assert f"Python {version.removesuffix('t')}," in done.stderr
    assert "`sudo dnf install python3.12`" in done.stderr
    assert not unused.exists()
