"""An operator's own WireGuard VPN between two lab machines, which wg-quick manages."""

from __future__ import annotations

from pathlib import Path

from tests.e2e.support import debian_packages
from tests.e2e.support.harness import Machine

UNIT = "wg-quick@wg0.service"
MTU = 1280
ADDRESSES = {"cp-1": "100.64.0.1", "worker-1": "100.64.7.2"}
_ADDRESSING = (
    "Address = {own}/32",
    "Table = off\nPostUp = ip address add {own} peer {peer} dev %i",
)
"""One machine has a /32 and a route, as with Tailscale. The other is point-to-point, as with OpenVPN."""
_CONFIG = """
[Interface]
PrivateKey = {private_key}
ListenPort = 51820
MTU = {mtu}
{addressing}
[Peer]
PublicKey = {public_key}
Endpoint = {endpoint}:51820
AllowedIPs = {peer}/32
PersistentKeepalive = 25
"""
_ONLY_THE_TUNNEL = """
table ip provider {{
  chain prerouting {{
    type filter hook prerouting priority raw
    udp dport 51820 accept
    ip saddr {other} drop
  }}
}}
"""


def connect(first: Machine, second: Machine, home: Path) -> None:
    """Start the VPN, but not at boot. `first` drops whatever `second` sends outside the tunnel."""
    packages = debian_packages.Apt.of(first, home).download("wireguard-tools")
    keys = {}
    for machine in (first, second):
        debian_packages.install_files(machine, packages)
        keys[machine.name] = machine.run("wg", "genkey").out
    for machine, other, addressing in zip((first, second), (second, first), _ADDRESSING, strict=True):
        config = _CONFIG.format(
            private_key=keys[machine.name],
            mtu=MTU,
            addressing=addressing.format(own=ADDRESSES[machine.name], peer=ADDRESSES[other.name]),
            public_key=other.run("wg", "pubkey", stdin=keys[other.name].encode()).out,
            endpoint=other.address,
            peer=ADDRESSES[other.name],
        )
        machine.put("/etc/wireguard/wg0.conf", config.encode())
        machine.run("systemctl", "start", UNIT)
    first.run("nft", _ONLY_THE_TUNNEL.format(other=second.address))
