"""The options of fleet commands, and the inventory, configuration and logins that are built from them."""

from __future__ import annotations

import contextlib
import dataclasses
import getpass
import importlib
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from kubeboot import errors
from kubeboot.cli import config_flags, prompt
from kubeboot.cli import options as cli_options
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import Runtime, current_runtime
from kubeboot.config import layers

if TYPE_CHECKING:
    from kubeboot.artifacts.api import Catalog
    from kubeboot.config.layers import Setting
    from kubeboot.config.loader import LoadedConfig
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.fleet.options import FleetOptions, FleetResult
    from kubeboot.host.model import Facts
    from kubeboot.host.ssh.errors import UnknownHostKey
    from kubeboot.inventory.model import Inventory, Machine

    ReadInventory = Callable[[], Inventory]

F = TypeVar("F", bound=Callable[..., Any])

inventory_option = click.option(
    "-i",
    "--inventory",
    metavar="PATH",
    help="an Ansible inventory (file, directory or script); default: `hosts` in the configuration",
)
_LIMIT = "restrict the run to these machines, groups or roles"
limit_option = cli_options.list_option("--limit", help=_LIMIT, metavar="NAME")


from_option = click.option(
    "--from",
    envvar="KUBEBOOT_ORIGIN",  # its earlier name
    metavar="[USER@]HOST[:PORT]",
    help="use the inventory and configuration stored in the cluster, read from this control plane over SSH",
)

_PRELOADED = ("kubeboot.fleet.up.apply", "kubeboot.config.loader", "kubeboot.kube.clients.http_backend")
"""Slow imports of fleet commands, which are loaded while Ansible reads the inventory."""


def fleet_options(command: F) -> F:
    """Add the options of `up`, `plan` and `down` that select the machines and the configuration."""
    command = login_options(command)
    limit = cli_options.list_option(
        "--limit", help=f"{_LIMIT}; control planes are always contacted", metavar="NAME"
    )
    which = (inventory_option, from_option, cli_options.config_option, limit)
    for option in reversed((*which, cli_options.bundle_option, cli_options.skip_phases_option)):
        command = option(command)
    return command


def build_options(ctx: click.Context, params: Mapping[str, Any]) -> tuple[FleetOptions, LoginPrompter]:
    """Build the options and the login prompter of a fleet run, and validate them before connecting."""
    with _reading_inventory(params) as read_inventory:
        prompter = _login_prompter(ctx, params)
        catalogs: Mapping[str, Catalog] = {}
        if params["from"] is None:
            inventory, loaded = _load(ctx, params, read_inventory)
        elif params["inventory"] is not None:
            raise errors.UsageProblem(
                "--from and --inventory cannot be used together", hint="use only one of them"
            )
        else:
            from kubeboot.fleet.discovery import from_cluster

            stored = from_cluster.fetch(params["from"], prompter)
            prompter.trust_host_keys(stored.host_keys)
            from_cluster.require_listed(stored, prompter)
            inventory, catalogs = stored.inventory, stored.catalogs
            loaded = _load_over_inventory(ctx, params, inventory)
    _use_inventory(ctx, prompter, inventory, loaded.spec.cluster_name)
    if ctx.command.name in ("up", "plan", "adopt"):
        _report_kubespray(current_runtime(ctx), inventory, loaded)
    return dataclasses.replace(options_for(ctx, params, inventory, loaded), catalogs=catalogs), prompter


def options_for(
    ctx: click.Context, params: Mapping[str, Any], inventory: Inventory, loaded: LoadedConfig
) -> FleetOptions:
    """Combine the machines, their configuration and the flags of a run."""
    from kubeboot.fleet.options import FleetOptions

    return FleetOptions(
        spec=loaded.spec,
        default_conflicts=loaded.default_conflicts,
        inventory=inventory,
        limit=params["limit"],
        requests_dry_run=loaded.run.dry_run,
        confirm_reset=_removal_prompt(current_runtime(ctx), yes=params.get("yes", False)),
        confirm_ipv6=_ipv6_prompt(current_runtime(ctx), yes=params.get("yes", False)),
        skip=config_flags.skipped_phases((*params["skip_phases"], *loaded.run.skip_phases)),
        install_packages=params.get("install_packages", False),
        ignore_preflight=frozenset(params.get("ignore_preflight_errors", ())),
    )


def _report_kubespray(runtime: Runtime, inventory: Inventory, loaded: LoadedConfig) -> None:
    from kubeboot.fleet.runs import kubespray_settings

    warning = runtime.stderr.paint("warn", "warning:")
    translated = tuple(kubespray_settings.describe(inventory, loaded.spec))
    for headline, lines in (
        ("note: these kubespray variables are applied when the cluster is created:", translated),
        (
            f"{warning} these variables are ignored; put cluster settings in kubeboot_cluster:",
            inventory.ignored,
        ),
    ):
        for line in (headline, *(f"  {each}" for each in lines)) if lines else ():
            runtime.say(line)
    if inventory.ignored_defaults:
        names = (
            f": {', '.join(inventory.ignored_defaults)}" if runtime.settings.verbose else "; -v lists them"
        )
        runtime.say(f"note: kubespray's defaults and the variables of disabled features are ignored{names}")


def build_cluster_options(
    ctx: click.Context, params: Mapping[str, Any]
) -> tuple[FleetOptions, LoginPrompter, bool]:
    """Return the options of a run on a whole cluster, its login prompter, and whether the run is local.

    The run is local if neither an inventory nor the configuration lists any machines.
    """
    given = {"from": None, "limit": (), "skip_phases": (), **params}
    names_machines = given["inventory"] is not None or given["from"] is not None
    is_local = not (names_machines or config_flags.load_config(ctx, given["config"]).spec.hosts)
    return *(_build_local_options if is_local else build_options)(ctx, given), is_local


def _build_local_options(ctx: click.Context, params: Mapping[str, Any]) -> tuple[FleetOptions, LoginPrompter]:
    """Build the options of a local run, as if an inventory listed only this machine as a control plane."""
    import platform

    from kubeboot.fleet.options import FleetOptions
    from kubeboot.inventory.model import Access, Inventory, Machine

    spec = config_flags.load_config(ctx, params["config"]).spec
    machine = Machine(platform.node().lower(), frozenset({"control_plane"}), Access(local=True))
    run_options = FleetOptions(
        spec=spec,
        inventory=Inventory("this machine", (machine,)),
        ignore_preflight=frozenset(params.get("ignore_preflight_errors", ())),
    )
    return run_options, _login_prompter(ctx, params)


def load_inventory(ctx: click.Context, params: Mapping[str, Any]) -> tuple[Inventory, LoginPrompter]:
    """Load the machines from --inventory or --config, and return them with their login prompter."""
    with _reading_inventory(params) as read_inventory:
        inventory, loaded = _load(ctx, params, read_inventory)
    prompter = _login_prompter(ctx, params)
    _use_inventory(ctx, prompter, inventory, loaded.spec.cluster_name)
    return inventory, prompter


@contextlib.contextmanager
def _reading_inventory(params: Mapping[str, Any]) -> Iterator[ReadInventory | None]:
    """Start reading --inventory in the background, because Ansible takes a second in a separate process."""
    if not params["inventory"] or params.get("from") is not None:
        yield None
        return
    from concurrent.futures import ThreadPoolExecutor

    from kubeboot.inventory import ansible

    with ThreadPoolExecutor(1) as executor:
        yield ansible.read_in_background(Path(params["inventory"]), executor).result


def _load(
    ctx: click.Context, params: Mapping[str, Any], read_inventory: ReadInventory | None
) -> tuple[Inventory, LoadedConfig]:
    """Load the inventory and the configuration. Without --inventory, `hosts` serves as the inventory."""
    if read_inventory is not None:
        for module in _PRELOADED:
            importlib.import_module(module)
        inventory = read_inventory()
        return inventory, _load_over_inventory(ctx, params, inventory)
    if params["inventory"] is not None:
        raise errors.UsageProblem("--inventory is empty", hint="specify a file, a directory or a script")
    from kubeboot.inventory import model

    loaded = config_flags.load_config(ctx, params["config"], layers.CREATE)
    if not loaded.spec.hosts:
        raise errors.UsageProblem(
            "no machines were specified: there is no --inventory, and the configuration lists no `hosts`",
            hint="pass a Cluster file with --config FILE, or an Ansible inventory with -i PATH; "
            "`kubeboot up --control-plane USER@HOST --worker USER@HOST` creates a cluster and its file",
        )
    return model.from_cluster_file(loaded.spec, ", ".join(loaded.sources)), loaded


def _load_over_inventory(ctx: click.Context, params: Mapping[str, Any], inventory: Inventory) -> LoadedConfig:
    """Load the configuration. --config files and flags override the cluster settings of the inventory."""
    from kubeboot.config.layers import Setting
    from kubeboot.config.problems import Origin
    from kubeboot.inventory.ansible import CLUSTER_VARIABLE

    origin = Origin(f"{inventory.source}: {CLUSTER_VARIABLE}")
    settings: list[Setting] = [
        Setting((name,), _with_tuples(value), origin) for name, value in inventory.cluster.items()
    ]
    return config_flags.load_config(ctx, params["config"], layers.CREATE, inventory=settings)


def _with_tuples(value: Any) -> Any:  # noqa: ANN401 - YAML's
    """Convert lists to tuples, which is how configuration documents store them."""
    if isinstance(value, Mapping):
        return {key: _with_tuples(inner) for key, inner in value.items()}
    return tuple(map(_with_tuples, value)) if isinstance(value, list) else value


def _removal_prompt(runtime: Runtime, *, yes: bool) -> Callable[[tuple[str, ...], str], bool]:
    """Return a prompt that confirms the removal of machines. Without a terminal the answer is no."""

    def ask(names: tuple[str, ...], cluster: str) -> bool:
        if yes:
            return True
        question = f"drain and reset {', '.join(names)}, and remove them from {cluster}?"
        return prompt.is_interactive(runtime) and prompt.confirm(runtime, question)

    return ask


def _ipv6_prompt(runtime: Runtime, *, yes: bool) -> Callable[[str], bool]:
    """Return a prompt that confirms adding IPv6 to a cluster. Without a terminal the answer is no."""
    return lambda cluster: (
        yes
        or (prompt.is_interactive(runtime) and prompt.confirm(runtime, f"add IPv6 to {cluster} permanently?"))
    )


def print_result(runtime: Runtime, kind: str, result: FleetResult, **fields: str) -> int:
    """Print which machines did not finish, and return the exit code. `fields` are added to the JSON."""
    from kubeboot.cli.output import results

    if runtime.settings.json:
        hosts = [dataclasses.asdict(host) for host in result.hosts]
        data = {"seconds": round(result.seconds, 3), "hosts": hosts, **fields}
        data |= results.endpoint_data(result.endpoint_problem)
        command_output.print_output(
            runtime, kind, {**data, "kept": result.kept} if result.kept else data, str
        )
        return 1 if result.failed else 0
    for name, kept in sorted(result.kept.items()):
        runtime.say("\n  ".join((f"left on {name} for other software:", *kept)))
    if result.failed:
        names = ", ".join(host.host for host in result.failed)
        runtime.say(f"not finished: {names}; fix the cause, then run the same command again")
    elif result.endpoint_problem:
        runtime.say(f"the machines are set up, but {results.DEAD_ENDPOINT}")
    return 1 if result.failed else 0


# Login options, and the prompts that can appear during a login.

_SECRETS = {
    "ask_sudo_password": ("sudo_password", "the password for sudo"),
    "ask_key_passphrase": ("passphrase", "the private key's passphrase"),
}
"""The parameter and the prompt of each option, in the order in which they are read from standard input."""


def login_options(command: F) -> F:
    """Add the login options."""
    for option in (
        click.option("--ask-key-passphrase", is_flag=True,
                     help="ask for the private key's passphrase, or read it from a line of stdin"),
        click.option("-K", "--ask-sudo-password", is_flag=True,
                     help="ask for sudo's password, or read it from a line of stdin"),
        click.option("--accept-new-host-keys", is_flag=True,
                     help="show the fingerprints of unknown host keys, and trust them from now on"),
    ):  # fmt: skip
        command = option(command)
    return command


def _login_prompter(ctx: click.Context, params: Mapping[str, Any]) -> LoginPrompter:
    """Return the prompter that connects and asks for passwords and host keys. Answers are never logged."""
    from kubeboot.fleet.access.login import LoginPrompter

    runtime = current_runtime(ctx)
    if "-" in params["config"] and any(params.get(option) for option in _SECRETS):
        raise errors.UsageProblem("standard input can be read only once, and --config already reads it")
    answers = {
        name: _ask_secret(runtime, question)
        for option, (name, question) in _SECRETS.items()
        if params.get(option)
    }
    return LoginPrompter(
        _known_hosts(runtime),
        _HostKeyPrompt(runtime, bool(params.get("accept_new_host_keys"))),
        lambda question: _ask_secret(runtime, question) or None if prompt.is_interactive(runtime) else None,
        **answers,
        on_connected=lambda machine, facts: _note_machine(runtime, machine, facts),
    )


def _note_machine(runtime: Runtime, machine: Machine, facts: Facts) -> None:
    runtime.console.sudo_paths.note_distribution(facts.os_ids)
    if not machine.access.local:
        runtime.advice.note_remote_machine(has_kubeboot="kubeboot" in facts.commands)


def cluster_prompter(ctx: click.Context, params: Mapping[str, Any], cluster: str) -> LoginPrompter:
    """Return the login prompter for the named cluster, which has no inventory yet."""
    prompter = _login_prompter(ctx, params)
    prompter.save_host_keys_in(_known_hosts(current_runtime(ctx), cluster))
    return prompter


def prompter_for(
    ctx: click.Context, inventory: Inventory, cluster: str, earlier: LoginPrompter | None = None
) -> LoginPrompter:
    """Return the login prompter for a cluster's machines. An `earlier` one keeps the user's answers."""
    prompter = earlier or _login_prompter(ctx, ctx.params)
    _use_inventory(ctx, prompter, inventory, cluster)
    return prompter


def _use_inventory(ctx: click.Context, prompter: LoginPrompter, inventory: Inventory, cluster: str) -> None:
    """Hide the inventory's passwords in logs, and keep host keys in the cluster's own file."""
    runtime = current_runtime(ctx)
    for machine in inventory.machines:
        for password in (machine.access.password, machine.access.sudo_password):
            runtime.redactor.add_secret((password or "").rstrip("\r\n"))
    prompter.save_host_keys_in(_known_hosts(runtime, cluster))


def _known_hosts(runtime: Runtime, cluster: str = "") -> Path:
    """Return the known_hosts file of a cluster, or the one for machines whose cluster is not known yet."""
    state = runtime.environ.get("XDG_STATE_HOME") or Path("~/.local/state").expanduser()
    return Path(state) / "kubeboot" / cluster / "known_hosts"


@dataclasses.dataclass
class _HostKeyPrompt:
    """Asks whether to trust an unknown host key. With `trust_all`, it only prints the key."""

    runtime: Runtime
    trust_all: bool

    def __call__(self, key: UnknownHostKey, file: Path) -> bool:
        shown = f"{key.host}: {key.known_hosts_name} presents the host key {key.fingerprint}"
        if self.trust_all:
            with self.runtime.pause_output():
                self.runtime.console.say(f"{shown}; trusted from now on")
            return True
        if not prompt.is_interactive(self.runtime):
            return False
        question = f"{shown}\ntrust it, and store it in {file}? type `yes`, or `all` for all machines: "
        answer = prompt.ask(self.runtime, question)
        self.trust_all = answer == "all"
        return answer in ("all", "yes", "y")


def _ask_secret(runtime: Runtime, question: str) -> str:
    """Read a secret from the terminal without echo, or from a line of standard input."""
    is_interactive = prompt.is_interactive(runtime)
    with runtime.pause_output():
        if is_interactive:
            secret = getpass.getpass(f"{question}: ")
        else:
            secret = sys.stdin.readline().rstrip("\r\n") if sys.stdin is not None else ""
    if not secret and not is_interactive:
        raise errors.UsageProblem(f"standard input has no line left for {question}")
    runtime.redactor.add_secret(secret)
    return secret
