"""Run `kubeboot verify` on a lab cluster, and faults for it to find."""

from __future__ import annotations

import dataclasses
import json

from tests.e2e.support.harness import Machine
from tests.e2e.support.kube import kubectl

NEED_ADDONS = ("volume", "gateway")
WITHOUT_POLICIES = (*NEED_ADDONS, "network-policy")


def verify(cp: Machine, *flags: str, skipped: tuple[str, ...] = NEED_ADDONS) -> None:
    """Assert that all checks pass on every Node. Only those in `skipped` may be skipped."""
    report = json.loads(cp.run("kubeboot", "verify", "-o", "json", *flags).out)
    assert {each["name"] for each in report["checks"] if each["result"] != "passed"} <= set(skipped), report
    assert leftovers(cp) == []
    print(f"kubeboot verify: {report['seconds']:.1f} s")


def leftovers(cp: Machine) -> list[str]:
    listed = kubectl(cp, "get", "namespaces,persistentvolumes,pods,services", "-A")
    return [line for line in listed.splitlines() if "kubeboot-verify" in line]


@dataclasses.dataclass(frozen=True)
class Fault:
    """Shell commands that break a Node while its pods stay Ready, and the check that must then fail.

    `cause` is a part of the cause that `verify` must name, if it can be known.
    """

    check: str
    seed: str
    repair: str
    cause: str = ""


def _dropping(check: str, hook: str, match: str) -> Fault:
    chain = f"add chain inet site filter {{ type filter hook {hook} priority -150; }}"
    seed = f"nft 'add table inet site; {chain}; add rule inet site filter {match} drop'"
    return Fault(check, seed, "nft delete table inet site")


def _switched_off(check: str, key: str) -> Fault:
    return Fault(check, f"sysctl {key}=0", f"sysctl {key}=1", key.rpartition(".")[2])


def _frozen(check: str, program: str, cause: str = "") -> Fault:
    return Fault(check, f"kill -STOP $(pidof {program})", f"kill -CONT $(pidof {program})", cause)


_BLACKHOLES = (
    "for net in $(ip route | awk -F/ '/flannel.1/ {{ print $1 }}'); do ip route {} blackhole $net/25; done"
)

FAULTS = {
    "forward-policy": Fault("same-node", "iptables -P FORWARD DROP", "iptables -P FORWARD ACCEPT", "FORWARD"),
    "closed-vxlan-port": _dropping("across-nodes", "input", "udp dport 8472"),
    "lost-packets": _dropping("across-nodes", "input", "udp dport 8472 numgen inc mod 4 0"),
    "closed-node-ports": _dropping("node-port", "prerouting", "iifname eth1 tcp dport 30000-32767"),
    "closed-api": _dropping("api", "forward", "tcp dport 6443"),
    "closed-kubelet": _dropping("exec", "input", "iifname eth1 tcp dport 10250"),
    "no-forwarding": _switched_off("across-nodes", "net.ipv4.ip_forward"),
    "no-tunnel-forwarding": _switched_off("across-nodes", "net.ipv4.conf.flannel/1.forwarding"),
    "no-bridge-filter": _switched_off("service", "net.bridge.bridge-nf-call-iptables"),
    "narrow-network": _dropping("full-size", "input", "udp dport 8472 meta length gt 1400"),
    "narrow-tunnel": Fault(
        "full-size", "ip link set flannel.1 mtu 1300", "ip link set flannel.1 mtu 1450", "1300"
    ),
    "blackhole-routes": Fault("across-nodes", _BLACKHOLES.format("add"), _BLACKHOLES.format("delete")),
    "frozen-kube-proxy": _frozen("service", "kube-proxy", "Hung-kube-proxy"),
    "closed-dns": _dropping("dns", "prerouting", "iifname cni0 udp dport 53"),
    "frozen-policy-agent": _frozen("network-policy", "netpol"),
}
