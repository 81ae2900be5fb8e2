"""`kubeboot config`, and kubeadm's documents as the configuration of a run."""

from __future__ import annotations

import json
import pathlib
from collections.abc import Iterator

import click
import pytest

from kubeboot.cli import app
from kubeboot.cli.options import SpecOption
from kubeboot.config import schema
from kubeboot.engine.values import Secret
from tests.cli.actions import JOIN, PIN, TOKEN, Actions, cluster_file
from tests.cli.support import Ran, golden, run


def test_config_print_outputs_a_valid_configuration_file(acts: Actions, tmp_path: pathlib.Path) -> None:
    printed = run("config", "print", "--defaults")
    golden("cli-config-defaults.yaml", printed.out)
    path = tmp_path / "c.yaml"
    path.write_text(printed.out)
    assert run("config", "print", "--config", str(path)) == printed
    assert run("config", "validate", str(path)) == Ran(0, "", f"{path}: valid\n")
    assert json.loads(run("config", "print", "-o", "json").out)["kind"] == "Cluster"


def test_config_validate(acts: Actions, tmp_path: pathlib.Path) -> None:
    bad = cluster_file(tmp_path / "bad.yaml", clusterNmae="x", networking={"podSubnet": "10.0.0.0"})
    ran = run("config", "validate", str(bad))
    assert ran.code == 4
    golden("cli-config-invalid.txt", ran.err.replace(str(tmp_path), "TMP"))
    found = json.loads(run("config", "validate", "-o", "json", str(bad)).out)
    assert (found["kind"], found["exitCode"], found["reason"]) == ("Error", 4, "KB_CONFIG")
    assert run("config", "validate").err == "no file given; the defaults are valid\n"


def test_config_schema_describes_every_field(acts: Actions) -> None:
    found = json.loads(run("config", "schema").out)
    assert set(found["required"]) == {"apiVersion", "kind"}
    assert found["properties"]["kind"] == {"const": "Cluster", "title": "kind"}
    assert found["additionalProperties"] is False
    assert "certSANs" in found["$defs"]["ApiServer"]["properties"]


def test_the_schema_allows_null_for_optional_settings_only() -> None:
    found = schema.editor_schema()
    assert found["properties"]["single"]["type"] == ["boolean", "null"]
    assert None in found["properties"]["profile"]["enum"]
    assert found["$defs"]["ApiServer"]["type"] == ["object", "null"]
    assert found["$defs"]["HostEntry"]["properties"]["name"]["type"] == "string"


def _options(command: click.Command) -> Iterator[click.Option]:
    yield from (param for param in command.params if isinstance(param, click.Option))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            yield from _options(inner)


def test_every_configuration_flag_sets_an_existing_field() -> None:
    whole = schema.json_schema()
    fields = {option.field for option in _options(app.cli) if isinstance(option, SpecOption)}
    assert ("networking", "podSubnet") in fields
    for field in fields:
        node = whole
        for name in field:
            kinds = [node, *node.get("anyOf", ())]
            (named,) = [kind["$ref"].rpartition("/")[2] for kind in kinds if "$ref" in kind] or [None]
            node = (whole["$defs"][named] if named else node)["properties"][name]


def test_the_environment_variable_of_an_option_is_named_after_its_flag() -> None:
    """`support -o FILE` is the exception: KUBEBOOT_OUTPUT sets the output format of all other commands."""
    others = [
        option.opts
        for option in _options(app.cli)
        if f"--{(option.name or '').replace('_', '-')}" not in option.opts
    ]
    assert others == [["-o", "--output"]]


def test_kubeadm_documents_also_set_the_options_of_the_run(acts: Actions, tmp_path: pathlib.Path) -> None:
    path = tmp_path / "kubeadm.yaml"
    path.write_text(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\ndiscovery:\n  bootstrapToken:\n"
        f"    apiServerEndpoint: 10.0.0.11:6443\n    token: {TOKEN}\n    caCertHashes: ['{PIN}']\n"
        "nodeRegistration:\n  name: w-9\n  imagePullSerial: false\n  ignorePreflightErrors: [Swap]\n"
    )
    ran = run("join", "--config", str(path))
    (found,) = acts.asked
    assert (found.host, found.port, found.token, found.ca_pins) == ("10.0.0.11", 6443, Secret(TOKEN), (PIN,))
    assert (found.spec.node.name, found.ignore_preflight) == ("w-9", {"Swap"})
    assert "warning: " in ran.err
    assert "nodeRegistration.imagePullSerial has no effect" in ran.err


def test_a_kubeadm_join_configuration_can_describe_a_control_plane(
    acts: Actions, tmp_path: pathlib.Path
) -> None:
    path, key = tmp_path / "kubeadm.yaml", "1f" * 32
    path.write_text(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\ndiscovery:\n  bootstrapToken:\n"
        f"    apiServerEndpoint: 10.0.0.11:6443\n    token: {TOKEN}\n    caCertHashes: ['{PIN}']\n"
        f"controlPlane: {{localAPIEndpoint: {{advertiseAddress: 10.100.0.2}}, certificateKey: '{key}'}}\n"
    )
    ran = run("join", "--config", str(path), "-v", "-v")
    (found,) = acts.asked
    assert (found.role, found.certificate_key) == ("control_plane", Secret(key))
    assert found.spec.node.advertise_address == "10.100.0.2", "the default ranges are not this cluster's"
    assert key not in ran.err + ran.out + (ran.log or "")


@pytest.mark.parametrize("upload", [True, False])
def test_kubeadms_certificate_key_is_used_only_with_upload_certs(acts: Actions, upload: bool) -> None:
    text = f"apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\ncertificateKey: '{'1f' * 32}'\n"
    ran = run("init", "--config", "-", *(["--upload-certs"] if upload else []), stdin=text)
    (found,) = acts.asked
    assert found.certificate_key == (Secret("1f" * 32) if upload else None)
    assert ("certificateKey has no effect without --upload-certs" in ran.err) is not upload


def test_a_document_for_another_command_is_ignored_with_a_warning(acts: Actions) -> None:
    text = "".join(
        f"---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: {kind}Configuration\n"
        f"nodeRegistration: {{name: {kind.lower()}}}\n"
        for kind in ("Init", "Join")
    )
    for line, other in ((("init",), "Join"), (JOIN, "Init")):
        ran = run(*line, "--config", "-", stdin=text)
        assert acts.asked[-1].spec.node.name == line[0]
        assert f": {other}Configuration has no effect on this command" in ran.err


def test_config_commands_accept_the_file_as_an_argument_or_with_the_config_flag(
    acts: Actions, tmp_path: pathlib.Path
) -> None:
    path = str(cluster_file(tmp_path / "c.yaml", clusterName="prod"))
    for command in ("print", "validate", "migrate"):
        plain = run("config", command, path)
        assert plain == run("config", command, "--config", path)
        assert (plain.code, "clusterName: prod" in plain.out) == (0, command != "validate")


@pytest.mark.parametrize("where", [("--config", "missing.yaml"), ("missing.yaml",)])
def test_the_defaults_flag_cannot_be_combined_with_a_file(acts: Actions, where: tuple[str, ...]) -> None:
    ran = run("config", "print", "--defaults", *where)
    assert (ran.code, ran.out) == (2, "")
    assert "--defaults cannot be combined with a configuration file" in ran.err
