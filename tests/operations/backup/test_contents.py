"""A backup contains what a new control plane needs, or says what it lacks."""

from __future__ import annotations

import dataclasses
import functools
import io
import json
from pathlib import Path

import pytest

from kubeboot.base.paths import PKI_DIR
from kubeboot.components.backup import archive, saved_files
from kubeboot.components.backup.archive import SavedFile
from kubeboot.components.cluster import cluster_description
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.runtime.containerd import KUBELET_CREDENTIALS
from kubeboot.fleet.discovery import record
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.operations.backup import backup_file, contents, gaps
from tests.fakes import backups
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import SINGLE, created
from tests.fakes.datacentre.store import Store, plural
from tests.fakes.site import ADDRESSES
from tests.operations.adopt.edits import manifest_path
from tests.operations.backup import customized
from tests.operations.backup.customized import KEYS, KUBE_VIP, POLICY

pytestmark = [pytest.mark.sim, pytest.mark.slow]

EARLIER = Path(__file__).parents[2] / "golden/adopted-874e1e2c.backup"
CREATE, RESTORE = (f"{command} b {PASSPHRASE}" for command in ("backup create", "restore"))
adopted = functools.cache(customized.adopt)


def text(centre: DataCentre, machine: str, path: str) -> str:
    return centre[machine].files[path].data.decode()


def cluster(centre: DataCentre, machines: str = "cp-1", **settings: object) -> DataCentre:
    centre.run(f"up --config {centre.config(machines, **settings)}").require_success()
    return centre


@pytest.mark.parametrize("names", [("ca.key",), ("ca.key", "front-proxy-ca.key", "etcd/ca.key")])
def test_offline_ca_keys_are_needed_only_for_the_restore(names: tuple[str, ...]) -> None:
    centre = created(SINGLE).centre
    for directory in ("keys", "wrong"):
        Path(centre.directory, directory, "etcd").mkdir(parents=True)
    for name in names:
        centre.write(f"keys/{name}", text(centre, "cp-1", f"{PKI_DIR}/{name}"))
        centre.write(f"wrong/{name}", text(centre, "cp-1", f"{PKI_DIR}/sa.key"))
        centre["cp-1"].remove(f"{PKI_DIR}/{name}")
    for command in (CREATE, f"backup verify b {PASSPHRASE}"):
        said = centre.run(command, on="cp-1").require_success().text
        assert "--ca-keys" in said and "complete backup" not in said
    centre["cp-1"].power_off()
    for option, says in (
        ("", "--ca-keys"),
        ("--ca-keys no", "cannot be read"),
        ("--ca-keys wrong", "not match"),
    ):
        refused = centre.run(f"{RESTORE} {option}", on="cp-2")
        assert refused.code and says in refused.text and not refused.changes, refused.text
    assert "remove it" in centre.run(f"{RESTORE} --ca-keys keys", on="cp-2").require_success().text


def test_kubelet_files_deleted_credentials_and_static_pods_are_restored() -> None:
    centre, files = DataCentre(), {"/etc/provider.yaml": b"{}", "/root/registry.json": b'{"auths": {}}'}
    for path, data in files.items():
        centre["cp-1"].write(path, data)
    flags = [{"name": "image-credential-provider-config", "value": "/etc/provider.yaml"}]
    cluster(centre, node={"kubeletExtraArgs": flags}, registryCredentialsFile="/root/registry.json")
    centre["cp-1"].remove("/root/registry.json")
    centre["cp-1"].write(manifest_path("kube-vip"), KUBE_VIP)
    said = centre.run(CREATE, on="cp-1").require_success().text
    assert "is a complete backup" in said and "static pod kube-vip" in said and "haproxy" not in said
    centre["cp-1"].write("/etc/provider.yaml", bytes(archive.MAX_FILE_BYTES + 1))
    assert "lacks /etc/provider.yaml" in centre.run(f"{CREATE} --force --dry-run", on="cp-1").text
    centre["cp-1"].power_off()
    assert "static pod kube-vip" in centre.run(RESTORE, on="cp-2").require_success().text
    files |= {
        KUBELET_CREDENTIALS: b'{"auths": {}}',
        f"{saved_files.RESTORED_MANIFESTS}/kube-vip.yaml": KUBE_VIP,
    }
    assert {path: centre["cp-2"].read(path) for path in files} == files
    assert centre["cp-2"].stat(manifest_path("kube-vip")) is None


def test_a_dry_run_needs_no_passphrase_and_writes_nothing() -> None:
    centre = created(SINGLE).centre
    centre.run(CREATE, on="cp-1").require_success()
    for command in ("backup create", f"backup extract {PASSPHRASE} b"):
        assert "would create new" in centre.run(f"{command} new --dry-run", on="cp-1").require_success().text
        assert "cannot be written" in centre.run(f"{command} no/new --dry-run", on="cp-1").text
    assert not Path(centre.directory, "new").exists()


@pytest.mark.parametrize("provider", ["secretbox", "aescbc", "aesgcm", "kms"])
def test_secrets_are_read_with_the_clusters_own_encryption_configuration(provider: str) -> None:
    adopted().first.host.write(KEYS, customized.encryption(provider), 0o644)
    content = backups.archive_of(adopted())
    backup = contents.examine(content)
    assert gaps.find(backup) == ()
    assert len(record.read_node_options(backup.api).kubelet_extra_args) == (provider != "kms")
    for wrong in (
        b"[",
        b"resources: [1]",
        customized.encryption(provider.replace("kms", "aesgcm"), bytes(32)),
    ):
        backup = contents.examine(
            dataclasses.replace(content, files={**content.files, KEYS: SavedFile(wrong)})
        )
        assert "kube-system/kubeboot-fleet" in backup.unreadable and "encryption key" in gaps.find(backup)[0]


def test_only_a_file_in_a_private_directory_becomes_private() -> None:
    files = archive.read(io.BytesIO(b"".join(archive.write(backups.archive_of(adopted()))))).files
    assert (files[KEYS].mode, files[POLICY].mode) == (0o600, 0o644)


def test_an_adoption_keeps_the_machines_address_but_does_not_store_it() -> None:
    site, address = adopted(), ADDRESSES["cp-1"]
    spec = cluster_description.read_description(site.first.host)
    assert spec and address not in str((spec.scheduler, spec.etcd, spec.patches))
    assert site.text("cp-1", manifest_path("kube-scheduler")).count(address) == 4
    assert f"http://{address}:2381" in site.text("cp-1", manifest_path("etcd"))


def test_a_stored_address_is_replaced_without_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    centre = DataCentre()
    scheduler = {"extraArgs": [{"name": "bind-address", "value": centre["cp-1"].address}]}
    with monkeypatch.context() as earlier:
        earlier.setattr("kubeboot.config.own_address.generalize", lambda spec, _: spec)
        cluster(centre, scheduler=scheduler)
    before = text(centre, "cp-1", manifest_path("kube-scheduler"))
    cluster(centre, "cp-1 cp-2")
    assert text(centre, "cp-1", manifest_path("kube-scheduler")) == before
    assert f"--bind-address={centre['cp-2'].address}" in text(centre, "cp-2", manifest_path("kube-scheduler"))
    centre.run_timers()
    centre.run(f"plan --config {centre.config('cp-1 cp-2', scheduler=scheduler)}").require_success()


def test_a_backup_of_an_earlier_version_is_restored_at_another_address() -> None:
    centre, store = DataCentre(), Store(0)
    centre["cp-1"].power_off()
    with backup_file.open_backup(str(EARLIER), backup_file.Credentials((), lambda: "test")) as backup:
        for kind in ("ConfigMap", "Secret"):
            for obj in backup.api.list("v1", kind, KUBE_SYSTEM):
                obj["metadata"]["namespace"] = KUBE_SYSTEM
                store.put(plural(kind), {"apiVersion": "v1", "kind": kind, **obj})
        centre.snapshots[b"".join(archive.read_chunks(backup.snapshot))[-32:]] = store
    line = f"restore {EARLIER} --config {centre.config('cp-2')}"
    said = centre.run(line, env={"KUBEBOOT_PASSPHRASE": "test"}).require_success().text
    assert "static pods: kube-vip" in said and centre["cp-2"].files[KEYS].mode == 0o600
    assert "--v=3" in text(centre, "cp-2", kubelet_service.FLAGS)
    stored = centre.cluster_of("cp-2").get("secrets", f"{KUBE_SYSTEM}/{record.NAME}")["data"]
    assert '"v"' in json.dumps(record.from_field(stored[record.NODE_KEY]))
    for name, flag in (("kube-scheduler", "--bind-address={}"), ("etcd", "http://{}:2381")):
        manifest = text(centre, "cp-2", manifest_path(name))
        assert flag.format(centre["cp-2"].address) in manifest and ADDRESSES["cp-1"] not in manifest
