"""flannel's publish.sh, run by a real shell on temporary directories."""

from __future__ import annotations

import pathlib
import subprocess

import pytest

from kubeboot.base import templating

pytestmark = pytest.mark.needs("linux")

CONFIG = '{"plugins": [{"type": "flannel"}]}'
CHAINED = '{"plugins":[{"type":"flannel"},{"type":"istio-cni"}]}'


@pytest.fixture
def script(tmp_path: pathlib.Path) -> str:
    """Return the script with every absolute path moved below the test's directory."""
    for name in ("run/flannel", "etc/cni/net.d", "etc/kube-flannel"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "etc/kube-flannel/cni-conf.json").write_text(CONFIG)
    text = templating.template("flannel/publish.sh")
    for name in ("run", "etc", "sys"):
        text = text.replace(f" /{name}/", f" {tmp_path}/{name}/")
    return text


def run(script: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(["sh", "-c", script])


def test_nothing_is_published_before_flannel_has_a_subnet(script: str, tmp_path: pathlib.Path) -> None:
    published = tmp_path / "etc/cni/net.d/10-flannel.conflist"
    process = run(script)
    try:
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.15)
        assert not published.exists()
        (tmp_path / "run/flannel/subnet.env").write_text("FLANNEL_MTU=1450\n")
        assert process.wait(60) == 0
    finally:
        process.kill()
        process.wait()
    assert published.read_text() == CONFIG
    assert [entry.name for entry in published.parent.iterdir()] == [published.name]


@pytest.mark.parametrize("before", ["restart", "boot", "link of an earlier version", "power loss"])
def test_the_file_is_regular_and_keeps_a_chained_plugin(
    script: str, tmp_path: pathlib.Path, before: str
) -> None:
    published, saved = (tmp_path / name / "10-flannel.conflist" for name in ("etc/cni/net.d", "run/flannel"))
    (tmp_path / "run/flannel/subnet.env").write_text("FLANNEL_MTU=1450\n")
    (published if before == "restart" else saved).write_text("" if before == "power loss" else CHAINED)
    if before.startswith("link"):
        published.symlink_to(saved)
    assert run(script).wait(60) == 0
    assert published.read_text() == (CONFIG if before == "power loss" else CHAINED)
    assert not published.is_symlink() and not saved.exists()


@pytest.mark.parametrize(
    ("setting", "ipv4", "ipv6"), [("", 1450, 1430), (1300, 1300, 1300), (9000, 1450, 1430)]
)
def test_existing_devices_get_the_mtu(
    script: str, tmp_path: pathlib.Path, setting: object, ipv4: int, ipv6: int
) -> None:
    (tmp_path / "run/flannel/subnet.env").write_text("FLANNEL_MTU=1000\n")
    for name in ("eth1", "flannel.1", "flannel-v6.1"):
        (tmp_path / "sys/class/net" / name).mkdir(parents=True)
    (tmp_path / "sys/class/net/eth1/mtu").write_text("1500\n")
    addresses = "echo 2: eth0 inet 192.0.2.11/24; echo 3: eth1 inet 192.0.2.1/24"
    ip = f'ip() {{ if [ "$1" = -o ]; then {addresses}; else echo "$4=$6"; fi; }}'
    out = subprocess.check_output(["sh", "-c", f"NODE_IP=192.0.2.1 POD_MTU={setting}\n{ip}\n{script}"])
    assert out.decode().split() == [f"flannel.1={ipv4}", f"flannel-v6.1={ipv6}"]
