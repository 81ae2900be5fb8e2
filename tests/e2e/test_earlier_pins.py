"""Update a cluster from the versions that an earlier kubeboot pinned to the current ones, while in use."""

from __future__ import annotations

import dataclasses
import json
from pathlib import Path

import pytest
from lablib import build, lock

from kubeboot.artifacts import bundle_writer
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.bundle_writer import Blob
from tests.e2e.support import earlier
from tests.e2e.support.harness import Lab, await_health
from tests.e2e.support.kube import kubectl, versions
from tests.e2e.support.traffic import delete_written, in_use
from tests.e2e.support.upgrading import NEW
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=2)]

OLD = "v1.37.1"
LOCKED = lock.load()


@pytest.fixture(scope="module")
def old_bundle() -> Path:
    return earlier.own_bundle(earlier.BEFORE_NEW_PINS)


def running(lab: Lab) -> set[str]:
    """Return the images of all pods and the container runtime versions of all Nodes."""
    found = json.loads(kubectl(lab["cp-1"], "get", "pods,nodes", "-A", "-o", "json"))["items"]
    images = {each["image"] for item in found for each in item["spec"].get("containers", ())}
    return images | {
        item["status"]["nodeInfo"]["containerRuntimeVersion"] for item in found if item["kind"] == "Node"
    }


def with_new_pins(old_bundle: Path, directory: Path) -> Path:
    """Build a bundle of the current pins and the old Kubernetes patch, as `up` would download them."""
    old, new = Bundle(old_bundle), build.contents(LOCKED, directory)

    def blob(digest: str) -> Blob:
        return Blob.of(b"".join(old.blob(digest)))

    def image(own: bundle_writer.Image) -> bundle_writer.Image:
        if not own.name.endswith(NEW):
            return own
        theirs = old.catalog().image(own.component)
        entry = next(each for each in old.manifests() if each.digest == theirs.digest)
        config, *layers = (blob(each.digest) for each in old.config_and_layers(entry))
        return bundle_writer.Image(own.component, theirs.name, config, tuple(layers))

    def binary(own: bundle_writer.Binary) -> bundle_writer.Binary:
        content = f"sha256:{old.catalog().binary(own.name).sha256}"
        return dataclasses.replace(own, version=OLD, content=blob(content)) if own.version == NEW else own

    contents = bundle_writer.Contents(
        OLD, new.arch, tuple(map(image, new.images)), tuple(map(binary, new.binaries))
    )
    bundle_writer.write(directory / "new-pins.bundle", contents)
    return directory / "new-pins.bundle"


def test_the_earlier_kubeboot_creates_the_cluster(lab: Lab, old_bundle: Path) -> None:
    earlier.share_bundle(lab, old_bundle)
    for machine in lab.machines:
        earlier.install(machine, earlier.BEFORE_NEW_PINS, earlier.HEAD)
    own = ("--config", earlier.CONFIG, *earlier.PATIENT)
    virtual = lab["cp-1"].address.rpartition(".")[0] + ".100"
    done = lab["cp-1"].run(*earlier.KUBEBOOT, "init", "--upload-certs", "--virtual-ip", virtual, *own)
    worker, control_plane = (line.split() for line in done.out.splitlines()[:2])
    for machine in lab.machines[1:]:
        command = worker if machine.role == "worker" else control_plane
        machine.run(*earlier.KUBEBOOT, *command[command.index("join") :], *own)
    assert set(versions(lab).values()) == {OLD}


def test_up_with_the_old_bundle_keeps_the_old_versions(lab: Lab, old_bundle: Path) -> None:
    before = running(lab)
    kubeboot(lab, "up", "--bundle", str(old_bundle))
    assert running(lab) == before


def test_up_installs_the_newly_pinned_versions_without_a_failed_request(
    lab: Lab, old_bundle: Path, tmp_path: Path
) -> None:
    bundle = with_new_pins(old_bundle, tmp_path)
    web_image = Bundle(bundle).catalog().image("httpd")  # the earlier bundle has a different image
    for machine in lab.machines:
        machine.run(
            "ctr", "-n", "k8s.io", "images", "import", "-", stdin=b"".join(Bundle(bundle).image(web_image))
        )
    with in_use(lab) as (web, api):
        kubeboot(lab, "up", "--bundle", str(bundle))
    pinned = {LOCKED.images[name].name for name in ("flannel", "haproxy", "keepalived")}
    assert running(lab) >= {*pinned, f"containerd://{LOCKED.executables['containerd'].version[1:]}"}
    assert set(versions(lab).values()) == {OLD}
    assert len(web.good) > 100 and web.failed == []
    assert api.gap < 5


def test_upgrade_installs_the_new_patch_release_without_a_failed_request(lab: Lab) -> None:
    delete_written(lab["cp-1"])
    with in_use(lab) as (web, api):
        kubeboot(lab, "upgrade", "apply", "1.37")
    assert set(versions(lab).values()) == {NEW}
    assert len(web.good) > 100 and web.failed == []
    assert api.gap < 5
    kubeboot(lab, "plan")
    await_health(lab["cp-1"])
