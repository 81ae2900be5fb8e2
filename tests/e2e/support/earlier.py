"""Run kubeboot from earlier commits on the lab's machines. Its clusters must keep working."""

from __future__ import annotations

import dataclasses
import os
import shutil
import subprocess
import sysconfig
import tempfile
from pathlib import Path

from lablib import build, cache, lock, machine_share, machine_state

from kubeboot.artifacts import bundle_writer
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.bundle_writer import Blob
from kubeboot.components.cluster import identity
from tests.e2e.support.harness import TOP, Lab, Machine, eventually
from tests.e2e.support.kube import configmaps, items, kubectl

OLDEST = "c72e09ad"
WITH_ADDONS = "60451dfb"
"""This commit added the records of upgrades, rotations, addons and snapshots."""
BEFORE_NEW_PINS = "ce20b4fd"
"""This commit pinned Kubernetes 1.37.1, containerd 2.3.7, flannel 0.28.4, haproxy 2.6 and keepalived 2.0."""
OLD_PATCH = "v1.37.1"
BEFORE_IDENTITY = "874e1e2c"
"""This commit has backups, but its clusters have no cluster ID."""
BEFORE_PYTHON_VERSION = "b3a536a4"
"""The last commit without .python-version. Its libraries serve all before it, which may lack wheels today."""
SNAPSHOT = "/root/earlier.db"
KUBEBOOT = ("python3", "/root/kubeboot.pyz")
CONFIG = "/root/cluster.yaml"
PATIENT = ("--timeout-scale", "3")
_DISK_CHECKS = "DiskPressure-var-lib-kubelet,DiskPressure-var-lib-containerd"
"""The oldest kubeboot requires 15% of the test host's disk to be free, regardless of the disk's size."""
_BUNDLE = "one-version.tar"
HEAD = f"""
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
artifacts: {{bundle: {machine_state.SHARE}/{_BUNDLE}}}
"""
NEWEST = f"{HEAD}kubernetesVersion: {lock.load().kubernetes}\n"
"""Sets the lab's Kubernetes version, because an earlier kubeboot defaults to an earlier patch release."""


def share_bundle(lab: Lab, content: lock.Lock | Path) -> None:
    """Provide the bundle that HEAD refers to. The oldest kubeboot cannot read multi-version bundles."""
    bundle = content if isinstance(content, Path) else build.build_of((content,))
    shared = machine_state.directory(lab.name) / "share" / _BUNDLE
    shared.unlink(missing_ok=True)
    os.link(bundle, shared)


def install(machine: Machine, commit: str, config: str) -> None:
    """Install this commit's kubeboot on the machine, and write `config` to CONFIG."""
    machine.put(KUBEBOOT[-1], package(commit).read_bytes())
    machine.put(CONFIG, config.encode())
    machine.run(*KUBEBOOT, "version")  # the first run unpacks the archive


def make_cluster(cp: Machine, *workers: Machine) -> None:
    """Create a cluster with the kubeboot and the configuration installed on each machine."""
    options = ("--config", CONFIG, "--ignore-preflight-errors", _DISK_CHECKS, *PATIENT)
    cp.run(*KUBEBOOT, "init", *options)
    for worker in workers:
        command = cp.run(*KUBEBOOT, "token", "create", "--print-join-command").out.split()
        worker.run(*KUBEBOOT, *command[command.index("join") :], *options)


def cluster_id(machine: Machine) -> str:
    return machine.run("cat", identity.PATH, check=False).out.strip()


def processes(lab: Lab) -> list[str]:
    names = "etcd|kube-.*|kubelet|containerd|haproxy|flanneld|coredns"
    return [lab[name].run("pgrep", "-lx", names).out for name in ("cp-1", "worker-1")]


def await_dns_on(cp: Machine, node: str) -> None:
    """Wait until a CoreDNS pod has moved to the first worker, which could be mistaken for a restart."""

    def nodes() -> list[str]:
        pods = items(cp, "pods", "-n", "kube-system", "-l", "k8s-app=kube-dns")
        return sorted(pod["spec"].get("nodeName", "") for pod in pods)

    eventually(f"a CoreDNS pod on {node}", 120, lambda: nodes() == sorted((cp.name, node)), every=2)


def save_snapshot(cp: Machine) -> None:
    """Create a ConfigMap and a Secret, and let the earlier kubeboot save SNAPSHOT."""
    kubectl(cp, "create", "configmap", "kept", "--from-literal=a=b")
    kubectl(cp, "create", "secret", "generic", "db", "--from-literal=password=1")
    cp.run(*KUBEBOOT, "etcd", "snapshot", "save", SNAPSHOT)


def restore_snapshot(cp: Machine, snapshot: str = SNAPSHOT) -> None:
    """Restore a snapshot, and assert that deleted objects are back and newer objects are gone."""
    kubectl(cp, "delete", "configmap/kept", "secret/db")
    kubectl(cp, "create", "configmap", "later")
    cp.run("kubeboot", "etcd", "snapshot", "restore", snapshot, "--yes", *PATIENT)
    assert {"configmap/kept", "configmap/later"} & set(configmaps(cp)) == {"configmap/kept"}
    assert kubectl(cp, "get", "secret", "db", "-o", "jsonpath={.data.password}") == "MQ=="


def with_new_pins(old_bundle: Path, directory: Path) -> Path:
    """Build a bundle of the current pins and the old Kubernetes patch, as `up` would download them."""
    old, new = Bundle(old_bundle), build.contents(lock.load(), directory)

    def blob(digest: str) -> Blob:
        return Blob.of(b"".join(old.blob(digest)))

    def image(own: bundle_writer.Image) -> bundle_writer.Image:
        if not own.name.endswith(new.kubernetes_version):
            return own
        theirs = old.catalog().image(own.component)
        entry = next(each for each in old.manifests() if each.digest == theirs.digest)
        config, *layers = (blob(each.digest) for each in old.config_and_layers(entry))
        return bundle_writer.Image(own.component, theirs.name, config, tuple(layers))

    def binary(own: bundle_writer.Binary) -> bundle_writer.Binary:
        if own.version != new.kubernetes_version:
            return own
        content = f"sha256:{old.catalog().binary(own.name).sha256}"
        return dataclasses.replace(own, version=OLD_PATCH, content=blob(content))

    contents = bundle_writer.Contents(
        OLD_PATCH, new.arch, tuple(map(image, new.images)), tuple(map(binary, new.binaries))
    )
    bundle_writer.write(directory / "new-pins.bundle", contents)
    return directory / "new-pins.bundle"


def own_bundle(commit: str) -> Path:
    """Build and return the bundle of this commit's lab, with the versions that the commit pinned."""
    with tempfile.TemporaryDirectory() as directory:
        command = (_check_out(commit, Path(directory)) / "vagrant/lab", "build")
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        built = subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE, text=True)
    return Path(built.stdout.splitlines()[-2])


def _check_out(commit: str, into: Path) -> Path:
    packed = subprocess.run(("git", "archive", commit), cwd=TOP, capture_output=True, check=False)
    assert packed.returncode == 0, f"commit {commit} is not in this clone: git fetch --unshallow"
    tree = into / "tree"
    tree.mkdir()
    subprocess.run(("tar", "-x", "-C", str(tree)), input=packed.stdout, check=True)
    return tree


def source(commit: str) -> Path:
    """Return this commit's source tree."""
    return cache.cached("earlier-source", commit, lambda into: _check_out(commit, into)) / "tree"


def python_path(tree: Path, code: Path | None = None) -> str:
    """Return the PYTHONPATH for a source tree, or for `code` that was built from it.

    It includes the libraries that the tree has locked, because an earlier kubeboot may fail with today's.
    """
    locking = tree if (tree / ".python-version").exists() else source(BEFORE_PYTHON_VERSION)
    libraries = machine_share.packages(locking, machine_share.Python(sysconfig.get_python_version()))
    return f"{code or tree}{os.pathsep}{libraries}"


def package(commit: str) -> Path:
    """Return this commit's kubeboot.pyz, which is built once and shared by all checkouts."""

    def make(into: Path) -> None:
        tree = _check_out(commit, into)
        subprocess.run((str(tree / ".ci/package"),), check=True, stdout=subprocess.DEVNULL)
        (tree / "dist/kubeboot.pyz").rename(into / "kubeboot.pyz")
        shutil.rmtree(tree)

    return cache.cached("earlier", commit, make) / "kubeboot.pyz"
