"""Unpacked images with damaged files: detection with real layers, removal from a fake snapshot table."""

from __future__ import annotations

import dataclasses
import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from kubeboot.host import containerd
from kubeboot.host.model import DamagedImage

pytestmark = pytest.mark.needs("linux")

PROXY, DNS = "registry.k8s.io/kube-proxy:v1", "registry.k8s.io/coredns:v1"
LAYERS = {"base": "usr/lib/libc.so", "proxy": "usr/local/bin/kube-proxy", "dns": "coredns"}
"""Each layer has one file. Both images start with the first layer."""
IMAGES = {PROXY: ("base", "proxy"), DNS: ("base", "dns")}
CONTAINERS = {"a1": PROXY, "b2": DNS, "c3": DNS}
CTR = """#!/bin/sh
shift 2
case "$*" in
    "containers ls") cat containers ;;
    "snapshots ls") cat snapshots ;;
    "content ls") cat contents ;;
    "snapshots mounts /mnt "*) cat "mounts-$4" ;;
    "snapshots info "*) grep -q "^$3 " snapshots ;;
    "tasks delete --force "*) echo "$4" >>ended ;;
    "containers rm "* | "snapshots rm "*)
        ! awk '{ print $2 }' snapshots | grep -qx "$3" || exit 1   # something is on it
        grep -v "^$3 " snapshots >left; mv left snapshots ;;
esac
"""


def digest(name: str) -> str:
    return name.encode().hex().ljust(64, "0")


@dataclasses.dataclass(frozen=True)
class Machine:
    root: Path

    def __post_init__(self) -> None:
        for name, file in LAYERS.items():
            path = self.root / name / file
            path.parent.mkdir(parents=True)
            path.write_text(f"the content of {file}")
            with tarfile.open(self.root / digest(name), "w:gz") as layer:
                layer.add(self.root / name, "")
        (self.root / "ctr").write_text(CTR)
        (self.root / "ctr").chmod(0o755)
        (self.root / "logs").mkdir()
        self._write_tables()

    def _write_tables(self) -> None:
        """Write the tables of snapshots, content and containers as ctr prints them."""
        snapshots, contents = ["KEY PARENT KIND"], ["DIGEST SIZE AGE LABELS"]
        for image, layers in IMAGES.items():
            config, top = digest(f"config {layers[-1]}"), layers[-1]
            refs = ",".join(
                f"containerd.io/gc.ref.content.l.{n}=sha256:{digest(name)}" for n, name in enumerate(layers)
            )
            contents += [
                f"sha256:{digest(image)} 1kB now containerd.io/gc.ref.content.config=sha256:{config},{refs}",
                f"sha256:{config} 1kB now containerd.io/gc.ref.snapshot.overlayfs=sha256:{top}",
            ]
            snapshots.append(f"sha256:{top} sha256:{layers[0]} Committed")
        snapshots.append("sha256:base  Committed")
        for id, image in CONTAINERS.items():
            lower = ":".join(str(self.root / layer) for layer in reversed(IMAGES[image]))
            mount = f"mount -t overlay overlay /mnt -o workdir=/w,upperdir=/u,lowerdir={lower},index=off\n"
            (self.root / f"mounts-{id}").write_text(mount)
            snapshots.append(f"{id} sha256:{IMAGES[image][-1]} Active")
        rows = [f"{id} {image} io.containerd.runc.v2" for id, image in CONTAINERS.items()]
        for name, lines in (("snapshots", snapshots), ("contents", contents), ("containers", rows)):
            (self.root / name).write_text("".join(f"{line}\n" for line in lines))

    def says(self, id: str, text: str) -> None:
        """Write `text` as the container's entire log."""
        (self.root / "logs" / f"pod_kube-system_main-{id}.log").write_text(
            f"2026-11-21T03:00:00Z stderr F {text}\n"
        )

    def run(self, argv: tuple[str, ...]) -> bytes:
        script = argv[2].removeprefix(containerd.LISTENING)
        env = {"PATH": f"{self.root}:{os.environ['PATH']}"}
        done = subprocess.run(
            (*argv[:2], script, *argv[3:]), cwd=self.root, env=env, capture_output=True, check=False
        )
        assert (done.returncode, done.stderr) == (0, b"")
        return done.stdout

    def damaged(self) -> tuple[DamagedImage, ...]:
        query = containerd.list_damaged_images(str(self.root / "logs"), str(self.root))
        return query.parse(self.run(query.argv))

    def snapshots(self) -> set[str]:
        return {line.split()[0] for line in (self.root / "snapshots").read_text().splitlines()[1:]}


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def test_an_empty_executable_is_detected_when_its_container_logs_an_error(machine: Machine) -> None:
    (machine.root / "proxy" / LAYERS["proxy"]).write_text("")
    assert machine.damaged() == (), "nothing complains, so nothing is compared"
    machine.says("a1", "exec /usr/local/bin/kube-proxy: exec format error")
    [found] = machine.damaged()
    assert found == DamagedImage(PROXY, "sha256:proxy", ("usr/local/bin/kube-proxy",))
    assert str(found) == f"{PROXY} (/usr/local/bin/kube-proxy)"


def test_a_zero_filled_file_of_the_right_size_is_detected(machine: Machine) -> None:
    path = machine.root / "proxy" / LAYERS["proxy"]
    path.write_bytes(bytes(path.stat().st_size))
    machine.says("a1", "exec /usr/local/bin/kube-proxy: exec format error")
    assert [image.snapshot for image in machine.damaged()] == ["sha256:proxy"]


def test_a_program_for_another_architecture_is_not_damaged(machine: Machine) -> None:
    machine.says("a1", "exec /usr/local/bin/kube-proxy: exec format error")
    assert machine.damaged() == ()


def test_the_log_of_a_removed_container_is_ignored(machine: Machine) -> None:
    (machine.root / "proxy" / LAYERS["proxy"]).write_text("")
    machine.says("d4", "exec /usr/local/bin/kube-proxy: exec format error")
    assert machine.damaged() == ()


def test_only_the_damaged_layer_and_its_dependents_are_removed(machine: Machine) -> None:
    (machine.root / "proxy" / LAYERS["proxy"]).write_text("")
    machine.says("a1", "exec /usr/local/bin/kube-proxy: exec format error")
    [found] = machine.damaged()
    machine.run(containerd.remove_snapshot(found.snapshot).argv)
    assert machine.snapshots() == {"sha256:base", "sha256:dns", "b2", "c3"}
    assert (machine.root / "ended").read_text().split() == ["a1"]


def test_removing_a_damaged_shared_layer_removes_the_snapshots_of_all_its_images(machine: Machine) -> None:
    (machine.root / "base" / LAYERS["base"]).write_text("")
    (machine.root / "dns" / LAYERS["dns"]).write_text("")
    machine.says("b2", "/coredns: error while loading shared libraries: libc.so: file too short")
    [found] = machine.damaged()
    assert found == DamagedImage(DNS, "sha256:base", ("coredns", "usr/lib/libc.so"))
    assert str(found) == f"{DNS} (/coredns and 1 more)"
    machine.run(containerd.remove_snapshot(found.snapshot).argv)
    assert machine.snapshots() == set()
