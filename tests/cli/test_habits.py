"""Each habit from kubeadm, k0sctl or Ansible works, or gets its equivalent or the reason why it has none."""

from __future__ import annotations

import json
import os
import random
import re
import shlex
from pathlib import Path
from typing import Any

import click
import pytest

from kubeboot.base import errors
from kubeboot.cli import app
from kubeboot.cli.effects import EFFECTS, Effect
from kubeboot.cli.habits import table
from kubeboot.cli.habits.translate import find_command, translate
from kubeboot.pki import sealed
from tests.cli import kubeadm_help
from tests.cli.actions import JOIN, TOKEN, Actions, cluster_file
from tests.cli.support import run
from tests.every import every

ROOT = Path(__file__).parents[2]
KUBEADM = kubeadm_help.commands()
LEAVES = [
    name
    for name in KUBEADM
    if name
    and not any(other.startswith(f"{name} ") and "phase" not in other[len(name) :] for other in KUBEADM)
]
HEAD = {"apiVersion": "kubeadm.k8s.io/v1beta4"}


def parse(words: list[str]) -> None:
    """Parse a line with click alone, without running it."""
    length = max(n for n in range(len(words) + 1) if find_command(app.cli, words[:n]))
    command = find_command(app.cli, words[:length])
    assert command is not None
    context = click.Context(command)
    _, extra, _ = command.make_parser(context).parse_args(words[length:])
    assert not extra, words


def translated(line: str) -> str:
    return shlex.join(translate(app.cli, shlex.split(line)).arguments)


def explanation(response: table.Alias | table.Refuse | table.Ignore) -> str:
    match response:
        case table.Alias(to):
            return f"the same as `{to if to[0] == '-' else f'kubeboot {to}'}`"
        case table.Ignore(reason):
            return f"ignored: {reason}"
    return response.hint


@every("name", LEAVES)
def test_every_command_and_flag_of_kubeadm_is_accepted_or_answered(name: str) -> None:
    required = getattr(table.COMMANDS.get(name), "requires", "")
    for flag in ("", *KUBEADM[name], *KUBEADM[""]):
        for separator in (" ", "=") if "=" in flag else ("",):
            line = f"{name} {required} {re.sub('=.*', f'{separator}5', flag)}"
            try:
                parse(translated(line).split())
            except errors.UsageProblem as error:
                assert error.hint, line


def test_the_table_has_only_what_kubeadm_has() -> None:
    flags = {re.sub("=.*", "=", flag) for listed in KUBEADM.values() for flag in listed}
    assert set(table.KUBEADM_COMMANDS) <= set(KUBEADM)
    assert {name for entry in table.KUBEADM_FLAGS for name in entry.names.split()} <= flags


def test_no_entry_hides_a_command() -> None:
    assert [name for name in table.COMMANDS if find_command(app.cli, name.split())] == []


@every(
    "response",
    [*table.COMMANDS.values(), *table.ARGUMENTS.values(), *(entry.response for entry in table.FLAGS)],
)
def test_every_equivalent_parses_and_destroys_nothing(response: Any) -> None:
    for line in re.findall(r"`kubeboot ([^`>]+)", explanation(response)):
        parse(line.split())
        if re.search(r"\b(down|reset|restore|remove)\b", line):
            assert line.endswith(("--dry-run", "--help"))


@every(
    ("line", "meaning"),
    {
        "certs check-expiration -o=json": "certs status -o json",
        "config images pull --kubernetes-version 1.36": "artifacts pull --kubernetes-version 1.36",
        "config print init-defaults": "config print --defaults",
        "config migrate --old-config a": "config migrate --config a",
        "init phase upload-certs --upload-certs --dry-run": "certs upload --dry-run",
        "init --config a phase upload-certs --upload-certs": "certs upload",
        "init --v=5": "init -vv",
        "init -v 2 --token ''": "init -v",
        "-v 9 node remove a": "node remove -vv a",
        "init -v0 --dry-run=true --upload-certs=false": "init --dry-run",
        "init --cert-dir /etc/kubernetes/pki": "init",
        "join a:1 --discovery-token t --tls-bootstrap-token=t": "join a:1 --token t --token t",
        "reset --cri-socket /a -f": "reset -f",
        "token --kubeconfig a --dry-run delete b": "token delete --kubeconfig a --dry-run b",
        "help": "--help",
        "help certs check-expiration": "certs status --help",
    }.items(),
)
def test_the_meaning_of_a_habit(line: str, meaning: str) -> None:
    assert translated(line) == meaning


@every(
    "line",
    (
        "ssh -i a b kubelet --v=5 -u x",
        "exec -i a -- kubeadm init --v=5 --rootfs x",
        "node remove -v 5",
        "up -yi hosts.yaml",
        "up --confg a.yaml",
        "plan --kubernetes-version 1.36",
        "token delete -v 123456",
        "token create --description --v=5",
        "init --node-name phase",
    ),
)
def test_arguments_and_values_are_not_translated(line: str) -> None:
    assert translated(line) == line


def test_a_file_takes_precedence_over_an_alias(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    cluster_file(tmp_path / "init-defaults", clusterName="mine")
    assert "clusterName: mine" in run("config", "print", "init-defaults").out


@every(
    ("line", "text"),
    {
        "apply -c a": "`kubeboot up --config FILE`",
        "plan -c a": "use --config FILE",
        "up -Kb": "becomes root by itself",
        "down -i a reset.yml": "needs no playbook",
        "init ops@a": "--control-plane USER@ADDRESS",
        "reset --force --force=false": "cannot override",
        "init --feature-gates A": "NAME=true",
        "up -u ops": "ssh.user",
        "up --patches a": "patches.directory",
        "reset -c a --force": "resets only this machine",
        "reset -f --cri-socket --dry-run": "requires an argument",
        "reset -f --skip-phases remove-etcd-member": "cannot be partial",
        "init --cert-dir /pki": "always in /etc/kubernetes/pki",
        "init phase upload-certs": "`kubeboot certs upload`",
        "join a:1 --token a --discovery-token b": "have different values",
        "token list -o jsonpath={.token}": "`-o json`",
    }.items(),
)
def test_a_refusal_says_what_to_do(line: str, text: str, acts: Actions) -> None:
    ran = run(*line.split())
    assert (ran.code, acts.asked) == (2, [])
    assert text in ran.err


@every(
    "word", ("restart", "resume", "resize", "store", "download", "show", "test", "rebuild", "certs create")
)
def test_another_word_is_not_guessed_to_be_a_changing_command(word: str) -> None:
    hint = run(*word.split()).err.partition("hint:")[2]
    assert hint
    assert not any(f"`{name.split()[-1]}`" in hint for name in EFFECTS if EFFECTS[name] is Effect.CLUSTER)


def test_output_that_scripts_read() -> None:
    assert re.fullmatch(r"v\d+\.\d+\.\d+\n", run("version", "-o", "short").out)
    assert sealed.parse_key(run("certs", "certificate-key").out)
    images = run("config", "images", "list", "--kubernetes-version=v1.36.8").out.splitlines()
    assert "registry.k8s.io/kube-apiserver:v1.36.8" in images
    assert (
        images
        == json.loads(run("config", "images", "list", "--kubernetes-version=1.36", "-ojson").out)["images"]
    )


def test_image_names_need_no_architecture_on_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kubeboot.base.system.PLATFORM", "darwin")
    assert run("config", "images", "list") == run("config", "images", "list", "--arch", "arm64")


def test_feature_gates_mean_the_same_as_in_a_file(acts: Actions) -> None:
    ran = run("init", "--feature-gates", "PublicKeysECDSA=false, RootlessControlPlane=true")
    assert "RootlessControlPlane has no effect" in ran.err
    assert acts.asked[0].spec.certificates.algorithm == "RSA-2048"


def test_an_ignored_flag_gives_a_warning(acts: Actions) -> None:
    assert "warning: --cri-socket has no effect" in run("reset", "-f", "--cri-socket=/a").err
    assert len(acts.asked) == 1


def field_values() -> list[tuple[str, str, str, object]]:
    draw = random.Random(1)  # noqa: S311
    ranges = [
        f"{draw.choice(('', ' '))}172.20.{draw.randrange(256)}.{draw.randrange(256)}/{draw.randint(14, 20)}"
        for _ in range(3)
    ]
    labels = [
        f"{prefix}{label}{suffix}"
        for prefix in ("", "release/")
        for label in ("stable", "latest")
        for suffix in ("", "-1", "-1.36")
    ]
    fields: dict[str, list[Any]] = {
        "--apiserver-advertise-address Init localAPIEndpoint.advertiseAddress": ["", "0.0.0.0", "::"],  # noqa: S104
        "--apiserver-bind-port Init localAPIEndpoint.bindPort": [0, 7443],
        "--node-name Init nodeRegistration.name": ["", "a"],
        "--certificate-key Init certificateKey": [""],
        "--patches Init patches.directory": ["", ".", "./"],
        "--control-plane-endpoint Cluster controlPlaneEndpoint": ["", "lb.example.org:6443"],
        "--pod-network-cidr Cluster networking.podSubnet": ["", *ranges],
        "--service-cidr Cluster networking.serviceSubnet": ["", *ranges],
        "--service-dns-domain Cluster networking.dnsDomain": ["", "a.example"],
        "--image-repository Cluster imageRepository": ["", "registry.example.org/k8s"],
        "--cert-dir Cluster certificatesDir": ["", "/etc/kubernetes/pki/"],
        "--kubernetes-version Cluster kubernetesVersion": ["", *labels],
    }
    return [
        (flag, kind, field, value)
        for key, values in fields.items()
        for flag, kind, field in [key.split()]
        for value in values
    ]


@pytest.mark.slow
@every(("flag", "kind", "field", "value"), field_values())
def test_a_flag_means_the_same_as_its_field(
    flag: str,
    kind: str,
    field: str,
    value: object,
    acts: Actions,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("etcd.yaml").write_text("metadata: {labels: {a: b}}")
    data: Any = value
    for name in reversed(field.split(".")):
        data = {name: data}
    assert (
        run("init", "--config", "-", stdin=json.dumps({**HEAD, "kind": f"{kind}Configuration", **data})).code
        == 0
    )
    assert run("init", f"{flag}={value}").code == 0
    assert acts.asked[-1].spec.model_dump() == acts.asked[-2].spec.model_dump()


@every(("value", "endpoint"), (("lb.example.org", "lb.example.org"), ("fd00::1", "[fd00::1]")))
def test_an_endpoint_flag_keeps_the_default_port(value: str, endpoint: str, acts: Actions) -> None:
    assert run("init", "--control-plane-endpoint", value).code == 0
    assert acts.asked[-1].spec.control_plane_endpoint == endpoint


def test_join_takes_kubeadms_flags_for_the_token_and_the_address(acts: Actions) -> None:
    assert run(*JOIN, "--discovery-token", TOKEN, "--apiserver-advertise-address", "10.0.0.12").code == 0
    assert acts.asked[0].spec.node.advertise_address == "10.0.0.12"


@every("version", ("v1.30.0", "stable-1.28", "v1.99.0", "v1.37.0-rc.1"))
def test_migration_leaves_out_an_unsupported_version(version: str) -> None:
    text = json.dumps(
        {**HEAD, "kind": "ClusterConfiguration", "kubernetesVersion": version, "clusterName": "old"}
    )
    ran = run("config", "migrate", "-", stdin=text)
    assert f"kubernetesVersion `{version}` is left out" in ran.err
    assert "clusterName: old" in ran.out
    assert [run("config", "validate", "-", stdin=each).code for each in (ran.out, text)] == [0, 4]


def test_the_manual_has_the_table() -> None:
    """After a change, run this test with UPDATE_GOLDEN=1."""
    same = [name for name in KUBEADM if name in EFFECTS and name != "kubeconfig"]
    lines = [f"These commands have the same name: {', '.join(f'`{name}`' for name in same)}.", ""]
    lines += ["| kubeadm's command | in kubeboot |", "|---|---|"]
    for name, response in table.KUBEADM_COMMANDS.items():
        typed = f"{name} {getattr(response, 'requires', '')}".strip()
        lines.append(f"| `{typed}` | {explanation(response)} |")
    lines += [
        "",
        "## Flags that differ",
        "",
        "| kubeadm's flag | kubeboot's command | in kubeboot |",
        "|---|---|---|",
    ]
    for entry in table.KUBEADM_FLAGS:
        names = ", ".join(f"`{name.rstrip('=')}`" for name in entry.names.split())
        scope = ", ".join(f"`{name}`" for name in entry.scope) or "all"
        lines.append(f"| {names} | {scope} | {explanation(entry.response)} |")
    page = ROOT / "docs" / "kubeadm-commands.md"
    text = "\n".join([page.read_text().partition("## Commands")[0] + "## Commands", "", *lines, ""])
    if os.environ.get("UPDATE_GOLDEN"):
        page.write_text(text)
    assert page.read_text() == text
