"""What the help says where: the headings of commands and flags, the flags of -h, and permanent settings.

A key such as `bundle create --from` applies to one command, and wins over the flag alone.
"""

from __future__ import annotations

from collections.abc import Mapping

import click

COMMAND_HEADINGS: Mapping[str, tuple[str, ...]] = {
    "create and remove": ("up", "plan", "down", "adopt", "cloud-init"),
    "inspect": ("status", "verify", "doctor", "support"),
    "maintain": ("upgrade", "os", "certs", "backup", "restore"),
    "use": ("kubeconfig", "access", "addon", "open", "exec", "ssh", "cp"),
    "on a machine": ("init", "join", "reset", "preflight", "token", "node", "etcd"),
    "files and tools": ("config", "artifacts", "bundle", "completion", "version"),
}

FEW = 12
"""-h shows at most this many flags. A command with more needs a row in USUAL, and then has headings."""

PLAIN, SHARED = "options", "shared options"
FLAG_HEADINGS: Mapping[str, tuple[str, ...]] = {
    PLAIN: (
        "--api-versions", "--ca-keys", "--config", "--context", "--drill", "--dry-run", "--identity",
        "--if-needed", "--kubeconfig", "--name", "--namespace", "--out", "--passphrase-file", "--plan",
        "--reboot", "--replace", "--save-to", "--server", "--sign-key", "--templates", "--to", "--undo",
        "--until", "access issue --role", "access issue --ttl", "addon enable --set",
        "addon import --kubernetes-version",
    ),
    "chart values": (
        "--option", "--set", "--set-file", "--set-json", "--set-literal", "--set-string", "--values",
    ),
    "contents": (
        "--addon", "--also-version", "--arch", "bundle create --kubernetes-version",
        "bundle create --pod-network",
    ),
    "machines": (
        "--advertise-address", "--apiserver-advertise-address", "--control-plane", "--cri-socket", "--from",
        "--install-packages", "--inventory", "--limit", "--node-name", "--open-firewall", "--patches",
        "--pool", "--role", "--single", "--worker",
    ),
    "SSH": ("--accept-new-host-keys", "--ask-key-passphrase", "--ask-sudo-password", "--ssh-key"),
    "cluster settings": (
        "--apiserver-bind-port", "--apiserver-cert-extra-sans", "--control-plane-endpoint", "--external-etcd",
        "--feature-gates", "--kube-proxy", "--kubernetes-version", "--load-balancer", "--network-encryption",
        "--network-policies", "--pod-network", "--pod-network-cidr", "--profile", "--restrict-ports",
        "--service-cidr", "--service-dns-domain", "--virtual-ip",
    ),
    "joining": (
        "--ca-key-command", "--certificate-key", "--certificate-key-file", "--description",
        "--discovery-token-ca-cert-hash", "--groups", "--print-join-command", "--token", "--token-file",
        "--token-ttl", "--ttl", "--upload-certs", "--usages", "--wait",
    ),
    "downloads": (
        "--bundle", "--bundle-key", "--cache-dir", "--download-sha256", "--download-url",
        "--image-repository", "--lock", "--locked", "bundle create --from",
    ),
    "disruptions": (
        "--drain-timeout", "--health-check", "--max-unavailable", "--no-drain", "--no-workload-wait",
        "--reboot-timeout", "--workload-timeout",
    ),
    "overrides": (
        "--force-unmount", "--ignore-preflight-errors", "--keys-from", "--new-cluster", "--no-wait",
        "--remove", "--skip-phases", "--start-without", "--timeout-scale", "--yes",
    ),
}  # fmt: skip

_FLEET = ("--config", "--inventory", "--ask-sudo-password")
_NEW_FLEET = ("--control-plane", "--worker", *_FLEET, "--ssh-key", "--accept-new-host-keys")
_CHOICES = ("--virtual-ip", "--kubernetes-version", "--pod-network", "--pod-network-cidr")
_MACHINE = ("--config", "--open-firewall", "--install-packages", "--dry-run")
_ROLLING = ("--max-unavailable", "--drain-timeout", "--health-check", "--dry-run")
USUAL: Mapping[str, tuple[str, ...]] = {
    "up": (*_NEW_FLEET, *_CHOICES, "--dry-run"),
    "plan": (*_NEW_FLEET, "--from", "--limit", "--out", "--output"),
    "down": (*_FLEET, "--limit", "--yes", "--dry-run"),
    "adopt": (*_FLEET, "--accept-new-host-keys", "--undo", "--dry-run"),
    "cloud-init": (
        "--config", "--to", "--control-plane-endpoint", "--virtual-ip", "--kubernetes-version",
        "--download-url", "--download-sha256", "--install-packages", "--token-ttl", "--dry-run",
    ),
    "upgrade apply": (*_FLEET, "--bundle", *_ROLLING),
    "upgrade abort": (*_FLEET, "--bundle", "--max-unavailable", "--dry-run"),
    "os upgrade": (*_FLEET, "--limit", "--reboot", "--yes", *_ROLLING),
    "os reboot": (*_FLEET, "--limit", "--if-needed", "--yes", *_ROLLING),
    "certs rotate-ca": (*_FLEET, "--until", "--undo", "--dry-run"),
    "restore": (
        *_FLEET, "--accept-new-host-keys", "--passphrase-file", "--identity", "--drill", "--bundle",
        "--dry-run",
    ),
    "access issue": ("--role", "--namespace", "--ttl", "--server", "--config", "--kubeconfig", "--dry-run"),
    "addon enable": ("--set", "--templates", "--config", "--kubeconfig", "--bundle", "--yes", "--dry-run"),
    "addon import": ("--values", "--set", "--option", "--name", "--namespace", "--templates", "--dry-run"),
    "init": (
        "--single", "--control-plane-endpoint", "--upload-certs", *_CHOICES, "--apiserver-advertise-address",
        *_MACHINE,
    ),
    "join": (
        "--token", "--token-file", "--discovery-token-ca-cert-hash", "--control-plane",
        "--certificate-key-file", "--role", "--node-name", "--apiserver-advertise-address", *_MACHINE,
    ),
    "token create": (
        "--print-join-command", "--ttl", "--description", "--token-file", "--config", "--kubeconfig",
        "--dry-run",
    ),
    "etcd init": ("--advertise-address", "--node-name", *_MACHINE),
    "etcd join": ("--advertise-address", "--node-name", *_MACHINE),
    "bundle create": (
        "--to", "--kubernetes-version", "--also-version", "--arch", "--pod-network", "--addon", "--from",
        "--sign-key", "--config", "--dry-run",
    ),
}  # fmt: skip
"""The flags that -h shows, in this order."""

_NEVER = "cannot change later"
PERMANENT: Mapping[str, str] = {
    "--apiserver-bind-port": _NEVER,
    "--external-etcd": _NEVER,
    "--kube-proxy": _NEVER,
    "--load-balancer": _NEVER,
    "--pod-network": _NEVER,
    "--pod-network-cidr": f"{_NEVER}, except to add IPv6",
    "--service-cidr": f"{_NEVER}, except to add IPv6",
    "--service-dns-domain": _NEVER,
    "--cri-socket": "only a reset changes it",
    "--node-name": "only a reset changes it",
    "bundle create --pod-network": "",
}
"""The flags' marks. A test compares them with `existing_cluster.FIXED`, which help must not import."""

Row = tuple[click.Option, str, str]
"""An option, its syntax and its meaning."""

_HEADING = {key: heading for heading, keys in FLAG_HEADINGS.items() for key in keys}


def flag_of(option: click.Option) -> str:
    """Return the option's first long name, if it has one."""
    return max(option.opts, key=lambda name: name.startswith("--"))


def all_flags(command: str, ctx: click.Context) -> dict[str, list[Row]]:
    """Return the flags of a command such as `bundle create` under their headings."""
    sections: dict[str, list[Row]] = {heading: [] for heading in (*FLAG_HEADINGS, SHARED)}
    for option in ctx.command.get_params(ctx):
        if not isinstance(option, click.Option) or (record := option.get_help_record(ctx)) is None:
            continue
        syntax, meaning = record
        heading = PLAIN if option.expose_value else SHARED
        if option.expose_value and command in USUAL:
            heading = _look_up(_HEADING, command, option) or PLAIN
            if mark := _look_up(PERMANENT, command, option):
                meaning += f"  [{mark}]"
        sections[heading].append((option, syntax, meaning))
    return {heading: rows for heading, rows in sections.items() if rows}


def usual_flags(command: str, ctx: click.Context) -> list[Row]:
    """Return the flags that -h shows."""
    rows = {flag_of(row[0]): row for section in all_flags(command, ctx).values() for row in section}
    if command in USUAL:
        return [rows[flag] for flag in USUAL[command]]
    return [row for flag, row in rows.items() if row[0].expose_value or flag == "--output"][:FEW]


def _look_up(table: Mapping[str, str], command: str, option: click.Option) -> str:
    flag = flag_of(option)
    return table.get(f"{command} {flag}", table.get(flag, ""))
