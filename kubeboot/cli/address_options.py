"""The options with which `up` and `plan` take machines and settings without a file."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cli import options
from kubeboot.cli.command import Command
from kubeboot.cli.commands.init import init

_SETTINGS_OF_INIT = (
    "kubernetes_version",
    "control_plane_endpoint",
    "virtual_ip",
    "load_balancer",
    "apiserver_cert_extra_sans",
    "pod_network_cidr",
    "service_cidr",
    "service_dns_domain",
    "image_repository",
)


def _machines_option(name: str, what: str) -> Callable[[options.F], options.F]:
    return click.option(
        name,
        multiple=True,
        callback=_split_addresses,
        metavar="[USER@]HOST[:PORT]",
        help=f"the SSH address of {what}; repeatable or comma-separated",
    )


def _split_addresses(_ctx: click.Context, _param: click.Parameter, value: tuple[str, ...]) -> tuple[str, ...]:
    """Keep empty values, so that an unset shell variable causes an error instead of a smaller cluster."""
    return tuple(part.strip() for text in value for part in text.split(","))


address_options = options.combine(
    _machines_option("--control-plane", "a control plane"),
    _machines_option("--worker", "a worker"),
    click.option("--ssh-key", metavar="FILE",
                 help="the private key for these addresses; default: ssh-agent and ~/.ssh"),
    click.option("--save-to", metavar="DIR",
                 help="where `up` saves cluster.yaml and the kubeconfig; default: the current directory"),
    options.spec_option("--single", field="single", is_flag=True,
                        help="run workloads on control planes too; implied by --control-plane alone"),
)  # fmt: skip
"""The options that list the machines."""


class AddressCommand(Command):
    """Takes the cluster settings of `init`, and answers misplaced arguments with the right command."""

    allow_extra_args = True

    def __init__(self, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - click's own
        kwargs["params"] += [param for param in init.params if param.name in _SETTINGS_OF_INIT]
        super().__init__(*args, **kwargs)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        typed = tuple(args)
        extra = super().parse_args(ctx, args)
        if ctx.resilient_parsing:
            return extra
        if extra and ctx.params["inventory"]:
            raise errors.UsageProblem(
                f"unexpected argument `{extra[0]}`",
                hint="select machines with --limit, or settings with --config; kubeboot needs no playbook",
            )
        if extra:
            raise errors.UsageProblem(
                f"each machine or file needs its own option: {arg(*extra, own=True)}",
                hint=f"run `{ctx.command_path} {arg(*self._with_options(ctx, typed), own=True)}`",
            )
        if ctx.params["control_plane"]:
            return extra
        for name in (*_SETTINGS_OF_INIT, "single"):
            # A variable that was exported for `init` or `bundle create` must not override an inventory.
            if ctx.get_parameter_source(name) is ParameterSource.ENVIRONMENT:
                ctx.set_parameter_source(name, ParameterSource.DEFAULT)
        for name in ("worker", "ssh_key", "save_to"):
            if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE:
                raise errors.UsageProblem(
                    f"--{name.replace('_', '-')} needs --control-plane",
                    hint="give all machines with --control-plane and --worker; or edit `hosts` in the "
                    "Cluster file, and pass only --config FILE",
                )
        return extra

    def _with_options(self, ctx: click.Context, typed: Sequence[str]) -> Iterator[str]:
        """Yield the arguments, with the most likely option before each one that has none."""
        own = (param for param in self.params if isinstance(param, click.Option))
        with_value = {name for param in own if not (param.is_flag or param.count) for name in param.opts}
        role, has_control_plane = "--worker", bool(ctx.params["control_plane"])
        for previous, word in zip(("", *typed), typed, strict=False):
            if word in ("--control-plane", "--worker"):
                role = word
            elif word in ctx.args and previous not in with_value:
                suffix = Path(word).suffix
                if suffix in (".yaml", ".yml", ".json"):
                    yield "--config"
                elif suffix == ".ini" or "/" in word.removeprefix("ssh://"):
                    yield "-i"
                else:
                    yield role if has_control_plane else "--control-plane"
                    has_control_plane = True
            if word != "--":
                yield word
