"""The lab commands that print the information recorded when the machines were booted."""

from __future__ import annotations

import dataclasses
import json

import click

from kubeboot.base import errors
from lablib import machine_inventory, machine_state

NAME = click.option("--name", default="lab", show_default=True, help="The name of the lab.", metavar="LAB")


_SHOWN = ("name", "role", "address", "ipv6")


@click.command()
@NAME
def hosts(name: str) -> None:
    """Print the name, addresses and role of each machine as JSON, and whether libvirt emulates it."""
    lab = machine_state.require(name)
    machines = (dataclasses.asdict(machine) for machine in lab.machines)
    emulated = {"emulated": True} if lab.emulated else {}
    told = [{key: each[key] for key in _SHOWN if each[key]} | emulated for each in machines]
    click.echo(json.dumps(told, indent=2))


@click.command()
@NAME
@click.option("--list", "_all", is_flag=True, help="Print the whole inventory (the default).")
@click.option("--host", help="Print the variables of one machine.", metavar="MACHINE")
def inventory(name: str, _all: bool, host: str | None) -> None:
    """Print the lab as an Ansible inventory. inventories/lab runs this command."""
    lab = machine_state.require(name)
    if not lab.booted:
        raise errors.Unreachable(
            f"no machine of the lab `{name}` has booted", hint="start the machines first"
        )
    found = machine_inventory.inventory(lab, lab.ssh_config.read_text())
    click.echo(json.dumps(found["_meta"]["hostvars"].get(host, {}) if host else found, indent=2))


COMMANDS = (hosts, inventory)
