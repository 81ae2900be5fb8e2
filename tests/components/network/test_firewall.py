"""Firewalls: the ports of each role, the checks of a machine's chains, and the script's commands."""

from __future__ import annotations

import dataclasses
import os
import stat
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from kubeboot.components.network import firewall
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd, LoadBalancer, Networking, VirtualIp
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Chain, Rule
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.plans import join
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges
from tests.preflight import seeds

pytestmark = pytest.mark.sim

SPEC = ClusterSpec(open_firewall=True)
NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
DROPS = (
    Chain("inet", "filter", "input", "input", "drop"),
    Chain("inet", "filter", "forward", "forward", "drop"),
)
ROLES: tuple[Role, ...] = ("control_plane", "worker", "etcd", "load_balancer")
EXTERNAL = Etcd(external=ExternalEtcd(endpoints=("https://192.0.2.9:2379",)))
CLUSTER_TABLES = ("kube-proxy", "flannel-ipv4", "kube-network-policies", "calico", "kubeboot-ports")
LINKS = '{ "cni0", "flannel.1", "flannel-v6.1" }'


@pytest.mark.parametrize(
    ("role", "spec", "ports"),
    [
        ("control_plane", ClusterSpec(), (6443, 8443, 2379, 2380, 10250)),
        ("control_plane", ClusterSpec(etcd=EXTERNAL), (6443, 8443, 10250)),
        (
            "control_plane",
            ClusterSpec(load_balancer=LoadBalancer(mode="machines")),
            (6443, 2379, 2380, 10250),
        ),
        (
            "control_plane",
            ClusterSpec(load_balancer=LoadBalancer(port=9443)),
            (6443, 9443, 2379, 2380, 10250),
        ),
        ("worker", ClusterSpec(), (10250,)),
        ("etcd", ClusterSpec(), (2379, 2380)),
        ("load_balancer", ClusterSpec(load_balancer=LoadBalancer(mode="machines")), (8443,)),
    ],
)
def test_each_role_opens_the_ports_that_it_needs(
    role: Role, spec: ClusterSpec, ports: tuple[int, ...]
) -> None:
    node = dataclasses.replace(NODE, role=role)
    wanted = tuple(port for port in ports if role != "worker" or port != 8443)
    assert firewall.ports(spec, node) == wanted


def test_nothing_is_opened_by_default() -> None:
    assert firewall.steps(ClusterSpec(), NODE) == ()


def test_a_worker_opens_its_firewall_if_the_cluster_or_its_own_command_enables_that() -> None:
    asked, plain = ClusterSpec(open_firewall=True), ClusterSpec()
    cluster = ClusterFacts(spec=plain, **_REST)
    assert join.cluster_spec(asked, cluster).open_firewall
    assert join.cluster_spec(plain, dataclasses.replace(cluster, spec=asked)).open_firewall
    assert not join.cluster_spec(plain, cluster).open_firewall


_REST = {
    field.name: None for field in dataclasses.fields(ClusterFacts) if field.name != "spec"
}  # the fields that do not affect the resulting cluster spec


def opener(host: FakeHost) -> None:
    """Simulate the unit's visible effect: add a kubeboot chain next to each filtering chain."""
    script = host.read(firewall.SCRIPT) or b""
    for chain in firewall.closed_chains(host.chains):
        host.chains.append(Chain(chain.family, chain.table, f"kubeboot-{chain.hook}"))
    host.write(firewall.STATE, f"{firewall.hashlib.sha256(script).hexdigest()}  -\n".encode())


def made() -> tuple[FakeHost, firewall.OpenFirewalls]:
    host = FakeHost("cp-1")
    host.chains += DROPS
    *files, last = firewall.steps(SPEC, NODE)[:3]
    for step in files:
        step.apply(Target(host, NoApi()), Values())
    host.on_start[firewall.UNIT] = opener
    assert isinstance(last, firewall.OpenFirewalls)
    return host, last


def test_every_step_converges_and_is_taken_back() -> None:
    for step in firewall.steps(SPEC, NODE)[:2]:
        converges(step, FakeHost("cp-1"))


def test_chains_are_opened_once_and_again_after_a_firewall_reload() -> None:
    host, step = made()
    target = Target(host, NoApi())
    found = step.check(target.view, Values())
    assert isinstance(found, Drift) and "inet filter input, inet filter forward" in found.summary
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()
    host.chains[:] = list(DROPS)
    again = step.check(target.view, Values())
    assert isinstance(again, Drift) and "after a firewall reload" in again.summary
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()


@pytest.mark.parametrize(("chain", "is_closed"), [("KUBE-FIREWALL", False), ("INPUT", True)])
def test_the_kubelets_own_chain_is_not_treated_as_a_firewall(chain: str, is_closed: bool) -> None:
    """The kubelet writes its chain some time after the firewalls were opened."""
    host, step = made()
    target = Target(host, NoApi())
    step.apply(target, Values())
    host.chains.append(Chain("ip", "filter", "INPUT", "input", "accept"))
    host.refusals.append(Rule("ip", "filter", chain, "ip daddr 127.0.0.0/8 drop"))
    assert isinstance(step.check(target.view, Values()), Drift) == is_closed


def test_a_script_that_differs_from_the_one_last_run_is_drift() -> None:
    host, step = made()
    step.apply(Target(host, NoApi()), Values())
    host.write(firewall.STATE, b"0123  -\n")
    found = step.check(Target(host, NoApi()).view, Values())
    assert isinstance(found, Drift) and found.change == "change"


def test_a_changed_command_line_in_the_unit_does_not_restart_it() -> None:
    host, step = made()
    target = Target(host, NoApi())
    unit = (host.read(firewall.UNIT_FILE) or b"").replace(b"=/bin/sh /", b"=/")
    host.write(firewall.UNIT_FILE, unit)
    step.apply(target, Values())
    file = firewall.steps(SPEC, NODE)[1]
    file.apply(target, Values())
    process = host.unit(firewall.UNIT).pid
    found = step.check(target.view, Values())
    assert isinstance(found, Drift) and "reload systemd" in found.summary
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()
    assert host.unit(firewall.UNIT).pid == process


@pytest.mark.parametrize("table", [*CLUSTER_TABLES, "firewalld"])
def test_the_clusters_own_tables_are_not_treated_as_a_firewall(table: str) -> None:
    assert firewall.closed_chains([Chain("inet", table, "input", "input", "drop")]) == ()


def findings(seed: Callable[[seeds.Stage], object]) -> list[str]:
    stage = seeds.Stage(seeds.fit())
    seed(stage)
    return [finding.name for finding in stage.findings()]


def test_the_finding_disappears_when_the_firewall_is_opened_and_returns_when_it_is_closed() -> None:
    def opened(stage: seeds.Stage) -> None:
        stage.host.chains += [
            *DROPS,
            Chain("inet", "filter", "kubeboot-input"),
            Chain("inet", "filter", "kubeboot-forward"),
        ]
        seeds.run("nftables.service")(stage)
        stage.host.write(firewall.STATE, b"sum")

    def closed(stage: seeds.Stage) -> None:
        stage.host.chains += DROPS
        stage.host.write(firewall.STATE, b"sum")

    assert findings(opened) == []
    assert findings(closed) == ["Firewall-policy"]
    assert findings(lambda stage: stage.host.chains.extend(DROPS)) == ["Firewall-policy"]
    assert findings(seeds.all_of(seeds.run("ufw.service"), seeds.spec(open_firewall=True))) == []


# --- the script, against commands that keep rules in files


@dataclasses.dataclass(frozen=True)
class Machine:
    """A directory of fake commands that come first on the PATH, and a log of their arguments."""

    root: Path

    def run(self, verb: str, spec: ClusterSpec = SPEC, node: NodeSettings = NODE) -> list[str]:
        """Run the script, and return the logged calls of the fake commands."""
        script = (
            firewall.script(spec, node).replace("/run/", f"{self.root}/").replace("/etc/", f"{self.root}/")
        )
        script = script.replace("/proc/net/", f"{self.root}/")
        (self.root / "firewall").write_text(script)
        log = self.root / "log"
        log.write_text("")
        env = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "LOG": str(log), "ROOT": str(self.root)}
        done = subprocess.run(
            ["sh", str(self.root / "firewall"), verb], env=env, capture_output=True, text=True, check=False
        )
        assert (done.returncode, done.stderr) == (0, ""), done
        return log.read_text().splitlines()

    def command(self, name: str, text: str = "") -> None:
        """Install a fake command that logs its arguments and then runs `text`."""
        path = self.root / "bin" / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(f'#!/bin/sh\necho "{name} $*" >>"$LOG"\n{text}\n')
        path.chmod(path.stat().st_mode | stat.S_IXUSR)


RELOAD = "firewall-cmd --reload"
NFT = """
case "$*" in
    "list chains") cat "$ROOT/chains" ;;
    "list chain "*) exit 1 ;;
    "-f -") sed 's/^/  /' >>"$LOG" ;;
    "-a list chain inet filter input") echo '	jump kubeboot-input # handle 7' ;;
esac
"""
CHAINS = """table inet filter {
	chain input {
		type filter hook input priority filter; policy drop;
	}
	chain own {
	}
	chain output {
		type filter hook output priority filter; policy drop;
	}
}
table ip kube-proxy {
	chain filter-input {
		type filter hook input priority 0; policy accept;
	}
}
table ip filter {
	chain FORWARD {
		type filter hook forward priority filter; policy drop;
	}
}
"""


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    made = Machine(tmp_path)
    made.command("nft", NFT)
    (tmp_path / "chains").write_text("")
    return made


@pytest.mark.needs("linux")
def test_without_a_firewall_nothing_is_opened_and_the_state_file_is_still_written(machine: Machine) -> None:
    assert set(machine.run("open")) == {"nft list chains"}
    assert (machine.root / "kubeboot-firewall").exists()
    machine.run("close")
    assert not (machine.root / "kubeboot-firewall").exists()


@pytest.mark.needs("linux")
def test_nftables_chains_get_a_jump_rule_and_iptables_chains_are_opened_with_iptables(
    machine: Machine,
) -> None:
    (machine.root / "chains").write_text(CHAINS)
    machine.command("iptables-nft", 'case "$*" in *" -D "*|*" -F "*) exit 1 ;; esac')
    told = machine.run("open")
    assert "  insert rule inet filter input jump kubeboot-input" in told
    rule = "tcp dport { 6443, 8443, 2379, 2380, 10250 } accept"
    assert f"  add rule inet filter kubeboot-input {rule}" in told
    assert "  add rule inet filter kubeboot-input udp dport { 8472 } accept" in told
    assert "iptables-nft -w -A KUBEBOOT-FORWARD -i cni0 -s 10.244.0.0/16 -j ACCEPT" in told
    assert told[-1] == "iptables-nft -w -I FORWARD -j KUBEBOOT-FORWARD"
    assert not [
        line
        for line in told
        if not line.startswith("nft list")
        if "kube-proxy" in line or "output" in line or ("nft -f" in line and "ip filter" in line)
    ]


@pytest.mark.needs("linux")
def test_a_chain_that_iptables_does_not_know_is_opened_by_nft(machine: Machine) -> None:
    (machine.root / "chains").write_text(CHAINS.replace("chain FORWARD", "chain forward"))
    machine.command("iptables-nft", "exit 1")
    told = machine.run("open")
    assert "  insert rule ip filter forward jump kubeboot-forward" in told
    assert not [line for line in told if line.startswith("iptables-nft") and " -S " not in line]


@pytest.mark.needs("linux")
def test_close_removes_the_rules_and_chains_that_open_added(machine: Machine) -> None:
    (machine.root / "chains").write_text(CHAINS)
    machine.command("iptables-nft", 'case "$*" in *-D*) [ ! -e "$ROOT/gone" ] && : >"$ROOT/gone" ;; esac')
    told = machine.run("close")
    assert "nft delete rule inet filter input handle 7" in told
    assert "nft delete chain inet filter kubeboot-input" in told
    assert told[-4:] == [
        "iptables-nft -w -D FORWARD -j KUBEBOOT-FORWARD",
        "iptables-nft -w -D FORWARD -j KUBEBOOT-FORWARD",
        "iptables-nft -w -F KUBEBOOT-FORWARD",
        "iptables-nft -w -X KUBEBOOT-FORWARD",
    ]


@pytest.mark.needs("linux")
def test_legacy_tables_that_nft_does_not_show_are_opened_too(machine: Machine) -> None:
    (machine.root / "ip_tables_names").write_text("nat\nfilter\n")
    machine.command("iptables-legacy", 'case "$*" in *" -D "*|*" -F "*) exit 1 ;; esac')
    told = machine.run("open")
    assert "iptables-legacy -w -A KUBEBOOT-INPUT -p tcp --dport 6443 -j ACCEPT" in told
    assert "iptables-legacy -w -I INPUT -j KUBEBOOT-INPUT" in told


@pytest.mark.needs("linux")
def test_firewalld_policies_are_added_on_open_and_removed_on_close(machine: Machine) -> None:
    policies = machine.root / "firewalld" / "policies"
    policies.mkdir(parents=True)
    machine.command("firewall-cmd")
    assert RELOAD in machine.run("open")
    assert RELOAD not in machine.run("open"), "the policies have not changed"
    host, pods = ((policies / name).read_text() for name in ("kubeboot.xml", "kubeboot-pods.xml"))
    assert '<port port="6443" protocol="tcp"/>' in host and '<egress-zone name="HOST"/>' in host
    assert '<source address="10.244.0.0/16"/><accept/>' in pods
    assert RELOAD in machine.run("close")
    assert list(policies.iterdir()) == []


ZONE = "public (active)\n  interfaces: eth0\n  services: {}\n  ports: {}\n  rich rules: \n{}"


@pytest.mark.needs("linux")
def test_the_runtime_settings_of_firewalld_are_restored_after_its_reload(machine: Machine) -> None:
    rule = """rule port port="82" protocol="tcp" log prefix="Ann's rule" accept"""
    (machine.root / "firewalld" / "policies").mkdir(parents=True)
    (machine.root / "runtime").write_text(ZONE.format("ssh", "80/tcp 81/udp", f"\t{rule}\n"))
    (machine.root / "permanent").write_text(ZONE.format("ssh cockpit", "", ""))
    cases = "--list-all-zones) cat runtime ;; --reload) cp permanent runtime ;;"
    machine.command("firewall-cmd", f'cd "$ROOT"; case $1 in {cases} esac')
    assert [line for line in machine.run("open") if "--zone" in line] == [
        "firewall-cmd --zone=public --remove-service=cockpit",
        "firewall-cmd --zone=public --add-port=80/tcp --add-port=81/udp",
        f"firewall-cmd --zone=public --add-rich-rule={rule}",
    ]


@pytest.mark.needs("linux", "namespaces", "nft")
@pytest.mark.parametrize("was_opened", [False, True], ids=["untouched", "opened by an earlier version"])
@pytest.mark.parametrize("table", [*CLUSTER_TABLES, "filter"])
def test_with_real_nftables_only_a_firewall_is_opened(tmp_path: Path, table: str, was_opened: bool) -> None:
    own = "chain kubeboot-input { tcp dport 10250 accept; }" if was_opened else ""
    rules = f"{'jump kubeboot-input;' if was_opened else ''} tcp dport 10250 drop;"
    chain = f"chain input {{ type filter hook input priority 0; {rules} }}"
    ruleset = f"table inet {table} {{\n{own}\n{chain}\n}}"
    Machine(tmp_path).command("firewall-cmd", "exit 252")  # D-Bus would lead out of the namespace.
    (tmp_path / "firewall").write_text(firewall.script(SPEC, NODE).replace("/run/", f"{tmp_path}/"))
    listed = subprocess.check_output(
        ("unshare", "--net", "sh", "-ec", "nft -f -; sh firewall open; nft list ruleset"),
        input=ruleset,
        cwd=tmp_path,
        env={"PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "LOG": os.devnull},
        text=True,
    )
    assert "tcp dport 10250 drop" in listed
    assert listed.count("jump kubeboot-input") == listed.count("chain kubeboot-input") == (table == "filter")


@pytest.mark.needs("linux")
def test_vrrp_and_ipv6_pod_traffic_are_allowed_when_configured(machine: Machine) -> None:
    spec = ClusterSpec(
        open_firewall=True,
        load_balancer=LoadBalancer(virtual_ip=VirtualIp(address="192.0.2.100")),
        networking=Networking(pod_subnet="fd00:1::/56"),
    )
    (machine.root / "chains").write_text(
        CHAINS.replace("hook output", "hook forward").replace("ip filter", "ip old")
    )
    told = machine.run("open", spec)
    assert "  add rule inet filter kubeboot-input meta l4proto 112 accept" in told
    rule = f"iifname {LINKS} ip6 saddr fd00:1::/56 accept"
    assert f"  add rule inet filter kubeboot-forward {rule}" in told
    assert not [line for line in told if "add rule ip old" in line], "no IPv6 in an IPv4 table"


PORTS = "TCP 9100\nTCP \nUDP 7946\nTCP 7946\n"
"""The ports of a Node's pods, as kubectl prints them. One of them has no host port."""


@pytest.mark.needs("linux")
def test_the_ports_of_addons_are_opened_while_their_pods_run(machine: Machine) -> None:
    (machine.root / "chains").write_text(CHAINS.replace("ip filter", "ip old"))
    (machine.root / "pods").write_text(PORTS)
    machine.command("kubectl", 'cat "$ROOT/pods"')
    machine.command("systemctl")
    assert machine.run("follow") == [], "a firewall that is closed stays so"
    assert not [line for line in machine.run("open") if "7946" in line]
    reload = "systemctl reload kubeboot-firewall.service"
    asked, *_, last = machine.run("follow")
    assert "--selector kubeboot.io/addon --field-selector spec.nodeName=cp-1" in asked and last == reload
    told = machine.run("open")
    for rule in ("tcp dport 7946", "tcp dport 9100", "udp dport 7946"):
        assert f"  add rule inet filter kubeboot-input {rule} accept" in told
    assert reload not in machine.run("follow")
    (machine.root / "pods").write_text("")
    assert reload in machine.run("follow")
    assert not [line for line in machine.run("open") if "7946" in line]


@pytest.mark.needs("linux")
def test_the_ports_of_addons_stay_open_while_the_cluster_does_not_respond(machine: Machine) -> None:
    (machine.root / "chains").write_text(CHAINS.replace("ip filter", "ip old"))
    machine.command("kubectl", 'echo "TCP 9100"')
    machine.command("systemctl")
    machine.run("open")
    machine.run("follow")
    machine.command("kubectl", "exit 1")
    assert "systemctl" not in machine.run("follow")[-1]
    assert "  add rule inet filter kubeboot-input tcp dport 9100 accept" in machine.run("open")


@pytest.mark.needs("linux")
def test_iptables_and_firewalld_open_the_ports_of_addons_too(machine: Machine) -> None:
    policies = machine.root / "firewalld" / "policies"
    policies.mkdir(parents=True)
    machine.command("firewall-cmd")
    (machine.root / "ip_tables_names").write_text("filter\n")
    machine.command("iptables-legacy", 'case "$*" in *" -D "*|*" -F "*) exit 1 ;; esac')
    machine.command("kubectl", 'echo "UDP 7946"')
    machine.command("systemctl")
    machine.run("open")
    machine.run("follow")
    assert "iptables-legacy -w -A KUBEBOOT-INPUT -p udp --dport 7946 -j ACCEPT" in machine.run("open")
    assert '<port port="7946" protocol="udp"/>' in (policies / "kubeboot.xml").read_text()


def test_only_machines_with_pods_track_the_ports_of_addons() -> None:
    units = {role: len(firewall.steps(SPEC, dataclasses.replace(NODE, role=role))) for role in ROLES}
    assert units == {"control_plane": 9, "worker": 9, "etcd": 5, "load_balancer": 5}
