"""Every command with every pair of sources that name a cluster: it never uses the wrong one."""

from __future__ import annotations

import dataclasses
import io
import itertools
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import yaml_text
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.copies import built_once
from tests.hints.mentions import FLAGS
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

ADDRESSES = {"prod": "192.0.2.11", "test": "192.0.2.12"}
ARGUMENTS = {
    "down": "--yes",
    "restore": f"prod.backup {PASSPHRASE}",
    "upgrade apply": "1.37",
    "certs rotate-ca": "sa",
    "backup create": f"new.backup {PASSPHRASE}",
    "token delete": "abcdef",
    "addon show": "local-path",
    "addon enable": "local-path",
    "addon disable": "local-path --delete-volumes",
    "access issue": "eve --role cluster-admin",
    "access revoke": "eve",
    "open": "headlamp",
    "exec": "-- true",
    "ssh": "--sudo control-plane",
    "cp": "--sudo passphrase control-plane:",
}
COMMANDS = [name for name, flags in FLAGS.items() if "--inventory" in flags]


@dataclasses.dataclass(frozen=True)
class Source:
    """An option, or its variable. Without `leads`, it describes a cluster, but does not say where that is."""

    flag: str
    value: str
    is_typed: bool
    leads: bool = True

    def for_cluster(self, name: str) -> tuple[str, dict[str, str]]:
        value = self.value.format(name=name, address=ADDRESSES[name])
        if self.is_typed:
            return f"{self.flag} {value}", {}
        return "", {f"KUBEBOOT_{self.flag[2:].upper()}": value}


SOURCES = [
    Source(flag, value, is_typed, leads)
    for flag, value, leads in (
        ("--kubeconfig", "{name}/kubeconfig", True),
        ("--context", "{name}", True),
        ("--inventory", "{name}.json", True),
        ("--from", "{address}", True),
        ("--config", "{name}/cluster.yaml", True),
        ("--config", "{name}-hosts.yaml", True),
        ("--config", "{name}-id.yaml", False),
        ("--config", "{name}-name.yaml", False),
    )
    for is_typed in (True, False)
]


@built_once
def _two_clusters() -> DataCentre:
    centre = DataCentre()
    assert [centre[f"{name}-cp-1"].address for name in ADDRESSES] == list(ADDRESSES.values())
    for name, address in ADDRESSES.items():
        settings = centre.config("", clusterName=name)
        centre.run(f"up --control-plane {address} --config {settings} --save-to {name}").require_success()
        centre.run(f"kubeconfig --merge --config {name}/cluster.yaml").require_success()
        centre.write(f"{name}.json", Path(centre.directory, centre.inventory(f"{name}-cp-1")).read_text())
        saved = yaml_text.load(Path(centre.directory, name, "cluster.yaml").read_bytes())
        for suffix, field in (("hosts", "hosts"), ("id", "clusterID"), ("name", "clusterName")):
            part = {key: saved[key] for key in ("apiVersion", "kind", field)}
            centre.write(f"{name}-{suffix}.yaml", json.dumps(part))
    centre.run(f"backup create prod.backup {PASSPHRASE} --config prod/cluster.yaml").require_success()
    return centre


@pytest.fixture
def centre(monkeypatch: pytest.MonkeyPatch) -> DataCentre:
    """Return both clusters. The current context of ~/.kube/config is `test`."""
    monkeypatch.setattr("kubeboot.cli.commands.ssh._binary", lambda ctx, stream: io.BytesIO())
    return _two_clusters()


def sources_of(command: str) -> list[Source]:
    flags = FLAGS[command] - ({"--context"} if command == "kubeconfig" else set())
    return [each for each in SOURCES if each.flag in flags]


def pairs(command: str) -> Iterator[tuple[Source, Source]]:
    """Yield each pair once, with a typed source first. A context is only a part of its kubeconfig."""
    for pair in itertools.combinations(sorted(sources_of(command), key=lambda each: not each.is_typed), 2):
        flags = {each.flag for each in pair}
        if len(flags) == 2 and flags != {"--kubeconfig", "--context"}:
            yield pair


def run(centre: DataCentre, command: str, *named: tuple[Source, str], on: str = "workstation") -> Result:
    """Run the command up to its first change."""
    options, variables = zip(*(source.for_cluster(name) for source, name in named), strict=True)
    line = f"{command} {' '.join(options)} {ARGUMENTS.get(command, '')}"
    env = {name: value for each in variables for name, value in each.items()}
    return centre.fork().run(line, env=env, on=on, kill_after=1)


def is_refused(result: Result) -> bool:
    reasons = ("KB_OTHER_CLUSTER", "KB_IMMUTABLE", "cannot be used together")
    return not result.changes and any(reason in result.err for reason in reasons)


def every_command(*quick: str) -> pytest.MarkDecorator:
    cases = [pytest.param(name, marks=() if name in quick else pytest.mark.long) for name in COMMANDS]
    return pytest.mark.parametrize("command", cases)


def every_pair(complete: str, *sampled: str) -> pytest.MarkDecorator:
    """By default, one command gets all pairs, and each of the sampled commands gets every fifth pair."""
    cases = [(name, 1) if name == complete else long(name, 1) for name in COMMANDS]
    return pytest.mark.parametrize(("command", "stride"), [*cases, *((name, 5) for name in sampled)])


@every_pair("down", "up", "token create", "addon disable", "kubeconfig", "backup create", "exec")
def test_a_typed_option_beats_a_variable_and_other_disagreements_are_refused(
    centre: DataCentre, command: str, stride: int
) -> None:
    for first, second in itertools.islice(pairs(command), 0, None, stride):
        result = run(centre, command, (first, "test"), (second, "prod"))
        is_refusal = is_refused(result) or (command == "restore" and "KB_MEMBER" in result.err)
        case = (first, second, result.text)
        if not (first.is_typed and first.leads and not second.is_typed):
            assert is_refusal, case
        elif is_refusal and command != "restore":
            assert second.flag == "--config", case  # The settings of prod must not be applied to test.
        else:
            changed = {getattr(change.where, "name", "") for change in result.changes}
            assert "prod-cp-1" not in {*result.contacted, *changed}, case
            assert "prod-cp-1" not in result.out and ADDRESSES["prod"] not in result.out, case


@every_pair("down", "token create")
def test_sources_that_agree_are_accepted(centre: DataCentre, command: str, stride: int) -> None:
    for first, second in itertools.islice(pairs(command), 0, None, stride):
        result = run(centre, command, (first, "prod"), (second, "prod"))
        is_exclusive = first.is_typed == second.is_typed and "--config" not in (first.flag, second.flag)
        assert not is_refused(result) or (is_exclusive and result.code == 2), (first, second, result.text)
        assert "test-cp-1" not in result.contacted


@every_command("addon disable", "access issue", "backup create")
@pytest.mark.parametrize("on", ["workstation", "test-cp-1"])
def test_a_description_of_another_cluster_stops_the_default(
    centre: DataCentre, command: str, on: str
) -> None:
    """The default is the current context on the workstation, and the machine's own cluster elsewhere."""
    for source in (each for each in sources_of(command) if not each.leads):
        result = run(centre, command, (source, "prod"), on=on)
        assert result.code != 0 and not result.changes, (source, result.text)


@pytest.mark.parametrize("command", ["status", "token list", "kubeconfig"])
def test_no_variable_for_other_commands_leads_a_control_plane_away(centre: DataCentre, command: str) -> None:
    for source in sources_of(command):
        if not source.is_typed and source.flag != "--kubeconfig":
            run(centre, command, (source, "test"), on="test-cp-1").require_success()
            result = run(centre, command, (source, "prod"), on="test-cp-1")
            assert is_refused(result) or ("is ignored" in result.err and result.contacted == {"test-cp-1"})
    centre.run(command, on="test-cp-1", env={"KUBEBOOT_CONTEXT": "not-in-admin-conf"}).require_success()


def test_the_context_variable_does_not_redirect_a_typed_kubeconfig(centre: DataCentre) -> None:
    env = {"KUBEBOOT_CONTEXT": "prod"}
    assert centre.run("token create --kubeconfig test/kubeconfig", env=env).contacted == {"test-cp-1"}
    assert is_refused(centre.run("token create --kubeconfig .kube/config", env=env))


def test_an_endpoint_or_a_name_beside_other_hosts_is_compared(centre: DataCentre) -> None:
    own, other = (centre.config("", controlPlaneEndpoint=ADDRESSES[name]) for name in ("test", "prod"))
    centre.run(f"token create --config {own}").require_success()
    assert is_refused(centre.run(f"token create --config {other}"))
    mixed = centre.config("prod-cp-1", clusterName="test")
    for line in ("token create", f"backup create new {PASSPHRASE}", "kubeconfig --merge", "down --yes"):
        assert is_refused(centre.run(f"{line} --config {mixed}")), line


def test_the_files_of_two_clusters_cannot_be_merged(centre: DataCentre) -> None:
    assert is_refused(centre.run("up --config prod/cluster.yaml --config test/cluster.yaml"))


@pytest.mark.parametrize(
    "line",
    [
        "init --config prod-id.yaml",
        "upgrade node --config prod-id.yaml",
        "certs upload --kubeconfig prod/kubeconfig",
    ],
)
def test_commands_for_the_local_machine_compare_its_cluster(centre: DataCentre, line: str) -> None:
    assert is_refused(centre.run(line, on="test-cp-1"))


@pytest.mark.parametrize("line", ["addon disable local-path --delete-volumes", "node remove w-1"])
def test_a_destructive_command_names_its_cluster_and_asks_at_a_terminal(
    centre: DataCentre, line: str
) -> None:
    centre.run("addon enable local-path").require_success()
    assert "cluster test (" in centre.fork().run(line, on="test-cp-1").require_success().err
    declined = centre.run(line, on="test-cp-1", answers="no\n")
    assert "cluster test (" in declined.err and "type `yes`" in declined.err and not declined.changes
    assert "type `yes`" not in centre.run(f"{line} --yes", on="test-cp-1", answers="").require_success().err
