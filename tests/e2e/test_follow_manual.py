"""A new user installs kubeboot from a git URL, and types the commands of the manual's task pages.

Only the network part of the addresses is replaced, and KUBEBOOT_BUNDLE stands in for the internet.
The timeouts are the default ones, unless you set KUBEBOOT_TIMEOUT_SCALE.

To continue after a failure, use a lab of your own, which is kept. Each run reinstalls kubeboot:

    vagrant/lab up --name manual --control-planes 6 --workers 0 --no-build
    KUBEBOOT_MANUAL_LAB=manual pytest -s --stepwise tests/e2e/test_follow_manual.py
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from lablib import lock, machine_docker, machine_share

from tests.e2e.support import manual_lab, workstation
from tests.e2e.support.harness import Lab, eventually, members
from tests.e2e.support.manual_lab import machine
from tests.e2e.support.manual_reader import Reader
from tests.e2e.support.power import container
from tests.e2e.support.virtual_ip import VirtualIP
from tests.manual import pages

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=6, bundle=False)]

FETCH = "curl -fsS -m 5 --cacert ca.crt --resolve www.example.com:443:10.0.0.12 https://www.example.com"


@pytest.fixture(scope="module")
def reader(request: pytest.FixtureRequest, place: Path) -> Iterator[Reader]:
    bundle, own = manual_lab.bundle(), os.environ.get("KUBEBOOT_MANUAL_LAB")
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(Lab.connected(own)) if own else request.getfixturevalue("lab")
        top = Path(tempfile.gettempdir(), f"kubeboot-reader-{machine_docker.networks(lab.name)[0][:12]}")
        top.mkdir(exist_ok=True)
        if not own:
            stack.callback(shutil.rmtree, top)
        machine_share.link_file(bundle, top / "bundle.tar")
        reader = Reader(lab, top, stack.enter_context(manual_lab.workstation(lab)))
        reader.install(place)
        if not reader.home.exists():
            key = workstation.variables(lab)["cp-1"]["ansible_ssh_private_key_file"]
            reader.move_in(key, manual_lab.prepare(lab))
        yield reader


def nodes(reader: Reader) -> list[str]:
    return reader.type("kubectl get nodes -o name")[1].replace("node/", "").split()


def await_site(reader: Reader) -> None:
    eventually("the site", 120, lambda: "It works!" in reader.type(FETCH)[1], every=5)


def require_three_etcd_members(reader: Reader) -> None:
    found = members(machine(reader.lab, "node-5"))
    assert list(found.values()) == [True] * 3 and found.keys() <= set(nodes(reader))


def test_create_and_verify(reader: Reader) -> None:
    reader.follow("quick-start.md")
    assert nodes(reader) == ["node-1", "node-2", "node-3"]
    assert "kubeboot-verify" not in reader.type("kubectl get namespaces")[1]


def test_add_a_machine_and_take_it_out(reader: Reader) -> None:
    reader.follow("add-machines.md")
    assert "node-4" not in nodes(reader)
    machine(reader.lab, "node-4").run("test", "!", "-e", "/etc/kubernetes/kubelet.conf")


def test_become_highly_available(reader: Reader) -> None:
    reader.follow("ha.md")
    require_three_etcd_members(reader)
    assert len(VirtualIP(reader.lab).holders()) == 1


def test_publish_a_site(reader: Reader) -> None:
    # Without a registry, addons are refused until the kubelets have reported the bundle's images.
    images, count = manual_lab.addon_images(), len(nodes(reader))
    listing = "kubectl get nodes -o 'jsonpath={..images[*].names[*]}'"
    eventually("the images", 120, lambda: min(map(reader.type(listing)[1].count, images)) >= count, every=15)
    reader.follow("publish.md")
    await_site(reader)


def test_give_and_revoke_access(reader: Reader) -> None:
    reader.follow("access.md")
    assert "Forbidden" in reader.type("kubectl --kubeconfig alice.conf get deployments")[1]


def test_back_up(reader: Reader) -> None:
    reader.follow("backup.md")
    backup = (reader.directory / "prod.backup").read_bytes()
    assert backup.startswith(b"kubeboot-backup/") and b"www.example.com" not in backup


def test_upgrade(reader: Reader) -> None:
    reader.follow("upgrade.md")
    assert f"Server Version: v{lock.later_minors()[0]}." in reader.type("kubectl version")[1]
    await_site(reader)


def test_update_the_operating_system(reader: Reader) -> None:
    reader.follow("os.md")
    for each in (machine(reader.lab, name) for name in nodes(reader)):
        each.run("test", "-e", "/boot/vmlinuz-2")
        reboots = ("docker", "inspect", "--format={{.RestartCount}}", container(reader.lab, each))
        assert subprocess.check_output(reboots) == b"1\n"
    await_site(reader)


def test_repair(reader: Reader) -> None:
    reader.follow("repair.md")
    require_three_etcd_members(reader)
    await_site(reader)


def test_remove(reader: Reader) -> None:
    reader.follow("remove.md")
    running = machine_docker.running(reader.lab.name)
    for each in (each for each in reader.lab.machines if container(reader.lab, each) in running):
        each.run("sh", "-c", "test ! -e /etc/kubernetes/kubelet.conf && ! pgrep -x 'kubelet|etcd|envoy'")


def test_every_page_was_followed_and_showed_the_real_results(reader: Reader) -> None:
    assert {path.stem for path in reader.top.glob("*.done")} == {page.name for page in pages.STORY}
    assert not reader.deviations, "\n\n".join(reader.deviations)
