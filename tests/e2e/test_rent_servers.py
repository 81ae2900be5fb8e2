"""A new user follows "Rented servers" in docs/publish.md to an HTTPS site, and adds a second server.

The commands and the provider's firewall come from that page. Pebble stands in for Let's Encrypt.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.support import acme_server, gateway, nat, open_ports
from tests.e2e.support.acme_server import Acme
from tests.e2e.support.harness import SUPPORT, TOP, Lab, Machine, await_health, eventually
from tests.e2e.support.new_user import User

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, addons=True)]

PAGE = (TOP / "docs/publish.md").read_text().partition("## Rented servers\n")[2]
HOST = "web.example.com"
PRELUDE = "set -e; export KUBEBOOT_BUNDLE=~/bundle KUBEBOOT_ACCEPT_NEW_HOST_KEYS=true"
"""The lab has no internet access, and no terminal on which to confirm a host key."""
QUERY = "/api/v1/namespaces/monitoring/services/victoria-metrics:8428/proxy/api/v1/query?query="
FIREWALL = """
add table ip provider
add chain ip provider incoming {{ type filter hook prerouting priority mangle; }}
add rule ip provider incoming ip saddr {source} ct state new meta l4proto . th dport {{ {ports} }} accept
add rule ip provider incoming ip saddr {source} ct state new drop
"""


@pytest.fixture(scope="module")
def user(lab: Lab) -> Iterator[User]:
    with tempfile.TemporaryDirectory() as home, nat.workstation(lab) as namespace:
        yield User(Path(home), namespace, PRELUDE)


@pytest.fixture(scope="module")
def acme(cp: Machine, place: Path) -> Iterator[Acme]:
    with acme_server.running(f"{cp.address.rpartition('.')[0]}.1", cp.address, place) as server:
        yield server


def commands(heading: str) -> str:
    return PAGE.partition(f"## {heading}\n")[2].split("```\n")[1]


def restrict(server: Machine, source: str, row: str) -> None:
    """Let `source` reach only the ports that the page lists for everyone and in this row."""
    ports = [
        f"{protocol} . {port}"
        for cells in re.findall(rf"(?m)^\| (?:everywhere|{row}) \|(.*?)\|(.*?)\|", PAGE)
        for protocol, cell in zip(("tcp", "udp"), cells, strict=True)
        for port in re.findall(r"\d+", cell)
    ]
    server.run("nft", FIREWALL.format(source=source, ports=", ".join(ports)))


def await_site(user: User, server: Machine) -> None:
    fetch = f"curl -fsS -m 5 --cacert acme.crt --resolve {HOST}:443:{nat.public(server)} https://{HOST}"
    eventually(f"the site on {server.name}", 120, lambda: "It works!" in user.run(fetch, None).out, every=2)


def test_the_provider_delivers_servers_with_a_root_login(
    lab: Lab, cp: Machine, user: User, place: Path
) -> None:
    assert re.findall(r"\d+\.\d+\.\d+\.\d+", PAGE) == [nat.public(server) for server in lab.machines]
    user.equip(lab, place)
    user.run("echo IdentityFile $HOME/key >.ssh/config")
    for server in lab.machines:
        server.run("install", "-D", "-t", "/root/.ssh", "/home/vagrant/.ssh/authorized_keys")
        server.put("/root/name_server.py", (SUPPORT / "name_server.py").read_bytes())
        server.run("systemd-run", "python3", "/root/name_server.py", server.address, HOST, cp.address)
        server.put("/etc/resolv.conf", f"nameserver {server.address}\n".encode())
        restrict(server, nat.source(lab), "your workstation")


def test_the_cluster_is_created(cp: Machine, user: User, acme: Acme) -> None:
    options = " ".join(f"--set {name}={value}" for name, value in acme.options.items())
    script, replaced = re.subn(r"--set email=\S+", options, commands("Create the cluster"))
    assert replaced == 1
    create, export, enable = re.split(r"(export .*)", script)
    user.run(create)
    user.exports = f"{PRELUDE}; {export}"
    # Without a registry, addons are refused until the kubelet has reported the bundle's images.
    imported = cp.run("ctr", "-n=k8s.io", "images", "list", "--quiet").out.split()
    images = {name for name in imported if "sha256" not in name}
    reported = "kubectl get nodes -o 'jsonpath={..images[*].names[*]}'"
    eventually("the Node's images", 90, lambda: set(user.run(reported).out.split()) >= images, every=3)
    user.run(enable)
    cp.run("ip", "link", "show", "flannel-wg")


def test_the_site_gets_a_certificate(cp: Machine, user: User, acme: Acme) -> None:
    user.run(commands("Publish the site"))
    (user.home / "acme.crt").write_bytes(acme.root())
    await_site(user, cp)


def test_pods_see_the_address_of_the_client(cp: Machine) -> None:
    gateway.assert_client_address_is_kept(cp, cp.address)


def test_the_site_is_served_throughout_a_rollout(cp: Machine, acme: Acme) -> None:
    gateway.assert_rollout_is_uninterrupted(cp, cp.address, HOST, acme.root())


def test_without_a_firewall_outsiders_reach_no_internal_port(lab: Lab, cp: Machine, user: User) -> None:
    """The name server stands for a program of the user, whose port must stay open."""
    user.run("kubeboot addon enable local-path; kubeboot addon enable victoria-metrics")
    assert "9100/tcp" in open_ports.listening(cp)
    open_ports.check_outsider(lab["worker-1"], cp, public={"80/tcp", "443/tcp", "53/udp"})


def test_an_added_server_serves_the_site_too(lab: Lab, cp: Machine, user: User) -> None:
    second = lab["worker-1"]
    for server, other in ((cp, second), (second, cp)):
        restrict(server, other.address, "your other servers")
    user.run(commands("Add a server"))
    for server in lab.machines:
        await_site(user, server)
    metrics = f"kubectl get --raw '{QUERY}count(node_memory_MemTotal_bytes)'"
    eventually("the metrics of both servers", 180, lambda: '"2"' in user.run(metrics).out, every=5)
    await_health(cp, second)
    user.run("kubeboot plan --config cluster.yaml")
