"""`kubeboot cloud-init`: its files, its refusals, and the script that runs on a machine."""

from __future__ import annotations

import dataclasses
import hashlib
import os
import subprocess
from pathlib import Path

import pytest

from kubeboot.base import yaml_text
from kubeboot.pki import inspect, kubeconfig, tokens
from tests.cli.support import run
from tests.fakes import tls

COMMAND = ("cloud-init", "--control-plane-endpoint", "192.0.2.11")
FIRST = "first-control-plane"
OUT = Path("user-data")
PROGRAM = b'#!/bin/sh\necho "$1" >>calls\ntest ! -e fail\n'
SUM = hashlib.sha256(PROGRAM).hexdigest()


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def config(**fields: object) -> str:
    Path("in.yaml").write_text(
        yaml_text.dump({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", **fields})
    )
    return "--config=in.yaml"


def files_of(role: str) -> dict[str, str]:
    document = yaml_text.load((OUT / f"{role}.yaml").read_text())
    return {Path(file["path"]).name: file["content"] for file in document["write_files"]}


def test_each_role_gets_only_its_secrets_and_none_is_printed_or_passed_as_an_argument() -> None:
    ran = run(*COMMAND, config(loadBalancer={"mode": "machines"}, node={"advertiseAddress": "192.0.2.12"}))
    holders = {
        "ca.key": {FIRST},
        "certificate-key": {FIRST, "control-plane"},
        "token": {FIRST, "control-plane", "worker", "load-balancer"},
    }
    for name, roles in holders.items():
        secret = max((OUT / name).read_text().splitlines(), key=len)
        assert {path.stem for path in OUT.glob("*.yaml") if secret in path.read_text()} == roles
        assert not any(secret in ran.out + ran.err + files_of(role)["run.sh"] for role in roles)
    assert {path.stat().st_mode & 0o777 for path in OUT.iterdir()} == {0o600}
    authority = files_of(FIRST)["ca.crt"].encode()
    assert tokens.pin(authority) in files_of("worker")["run.sh"]
    assert "join 192.0.2.12:6443 " in files_of("load-balancer")["run.sh"]
    assert inspect.is_issued_by(kubeconfig.decode((OUT / "admin.conf").read_bytes()).certificate, authority)


def test_the_settings_are_valid_without_the_workstations_files(tmp_path: Path) -> None:
    policy = tmp_path / "policy.yaml"
    policy.write_text("{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}")
    run(*COMMAND, config(audit={"policyFile": str(policy)}, node={"name": "one"}, openFirewall=True))
    policy.unlink()
    for role in (FIRST, "worker"):
        Path("out.yaml").write_text(files_of(role)["cluster.yaml"])
        settings = yaml_text.load(run("config", "print", "--effective", "out.yaml").out)
        assert settings["openFirewall"]
        assert ("name" in settings["node"]) == bool(settings["audit"]["policy"]) == (role == FIRST)


def test_each_node_blocks_the_metadata_service_before_kubeboot_runs() -> None:
    run(*COMMAND, config(loadBalancer={"mode": "machines"}, node={"advertiseAddress": "192.0.2.12"}))
    for role in (FIRST, "control-plane", "worker"):
        assert '"169.254.169.254 ' in files_of(role)["block-metadata"]
        first, second = yaml_text.load((OUT / f"{role}.yaml").read_text())["runcmd"]
        assert first == "systemctl enable --now kubeboot-metadata.service" and "first-boot" in second
    assert "metadata" not in (OUT / "load-balancer.yaml").read_text()


@pytest.mark.parametrize("fields", [{"blockMetadata": False}, {"metadataAddresses": ["192.0.2.80"]}])
def test_the_settings_of_the_metadata_service_reach_the_user_data(fields: dict[str, object]) -> None:
    run(*COMMAND, config(networking=fields))
    assert yaml_text.load(files_of(FIRST)["cluster.yaml"])["networking"] == fields
    script = files_of("worker").get("block-metadata")
    assert script is None if "blockMetadata" in fields else '"192.0.2.80"' in str(script)


def test_a_bundle_needs_to_exist_only_on_the_machines() -> None:
    assert "image must contain /opt/k.bundle" in run(*COMMAND, "--bundle=/opt/k.bundle").err
    assert "/opt/k.bundle" in files_of("worker")["cluster.yaml"]


def test_nothing_is_overwritten() -> None:
    OUT.mkdir()
    (OUT / "token").symlink_to("elsewhere")
    ran = run(*COMMAND)
    assert ran.code == 2 and "already contains token" in ran.err
    assert list(OUT.iterdir()) == [OUT / "token"]


def test_invalid_input_is_refused_before_anything_is_written() -> None:
    large = config(scheduler={"extraEnvs": [{"name": f"V{n}", "value": "x" * 900} for n in range(20)]})
    for words, code, text in (
        (COMMAND[:1], 2, "must know the cluster's address"),
        ((*COMMAND, large), 4, "limited to 16 KB"),
        ((*COMMAND, "--bundle=k.bundle"), 2, "absolute"),
        ((*COMMAND, "--ca-key-command="), 2, "is empty"),
        ((*COMMAND, "--to=in.yaml"), 1, "cannot write to in.yaml"),
        ((*COMMAND, "--download-url=https://a.example/k"), 2, "used together"),
        ((*COMMAND, "--download-url=https://a.example/k", "--download-sha256=1"), 2, "64 hexadecimal"),
        ((*COMMAND, "--download-url=https://a.example/k\n", f"--download-sha256={SUM}"), 2, "not an HTTP"),
    ):
        ran = run(*words)
        assert ran.code == code and text in ran.err and not OUT.exists(), ran.err


@dataclasses.dataclass(frozen=True)
class Machine:
    """A directory that stands in for a machine's file system."""

    root: Path

    def seed(self, role: str) -> None:
        for name, content in files_of(role).items():
            moved = content.replace("/usr/local/", f"{self.root}/").replace("/etc/kubernetes", str(self.root))
            moved = moved.replace("/var/lib/kubeboot/", f"{self.root}/")
            (self.root / name).write_text(moved.replace('"192.0.2.11", 8443', '"127.0.0.1", 0'))

    def start_unit(self) -> subprocess.CompletedProcess[str]:
        (self.root / "server.crt").write_bytes(tls.authority().certificate)
        env = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "CURL_CA_BUNDLE": "server.crt"}
        return subprocess.run(("sh", "run.sh"), cwd=self.root, env=env, capture_output=True, text=True)


@pytest.mark.slow
@pytest.mark.needs("linux", "curl")
def test_the_script_verifies_the_download_and_can_be_repeated_until_it_succeeds(tmp_path: Path) -> None:
    answers, machine = iter((b"damaged", PROGRAM)), Machine(tmp_path)
    with tls.serving(lambda request: tls.Reply(200, next(answers)), "127.0.0.1") as server:
        download = (f"--download-url=https://{server.address}/k?a=$b&c='d'", f"--download-sha256={SUM}")
        run(*COMMAND, *download, f"--ca-key-command=cat {OUT}/ca.key")
        assert "ca.key" not in files_of(FIRST)
        machine.seed(FIRST)
        assert "does not have the SHA-256 checksum" in machine.start_unit().stderr
        assert not Path("bin/kubeboot").exists()
        Path("fail").touch()
        assert machine.start_unit().returncode == 1 and Path("token").exists()
    Path("fail").unlink()
    assert machine.start_unit().returncode == 0
    assert Path("pki/ca.key").read_text() == (OUT / "ca.key").read_text()
    machine.seed(FIRST)  # as after a change of the instance ID
    assert machine.start_unit().returncode == 0
    assert Path("calls").read_text().split() == ["init", "init"]
    assert not any(
        Path(name).exists() for name in ("token", "certificate-key", "ca.key", "ca-key.sh", "run.sh")
    )


@pytest.mark.slow
@pytest.mark.needs("linux")
@pytest.mark.parametrize("has_begun", [False, True])
def test_a_refusal_is_final_unless_init_has_begun(tmp_path: Path, has_begun: bool) -> None:
    run(*COMMAND)
    machine, program = Machine(tmp_path), Path("bin/kubeboot")
    machine.seed(FIRST)
    program.parent.mkdir()
    program.write_text("#!/bin/sh\nexit 7\n")
    program.chmod(0o755)
    if has_begun:
        Path("journal.jsonl").write_text('{"run": "init"}\n')
    assert machine.start_unit().returncode == (7 if has_begun else 78)
    assert {Path(name).exists() for name in ("token", "ca.key", "pki/ca.key", "pki/ca.crt")} == {has_begun}
