"""`config migrate` and `config print` output a usable file, and list on stderr what it cannot express."""

from __future__ import annotations

import pathlib

import pytest

from kubeboot.base import yaml_text
from kubeboot.config import loader, schema
from kubeboot.config.layers import PRINT, Purpose
from kubeboot.config.loader import Sources
from tests.cli.support import run

EXAMPLES = pathlib.Path(__file__).parents[1] / "golden" / "cli-kubeadm-examples"
REFUSED = {
    "full-init": "networking.podSubnet",
    "join-defaults": "unsafeSkipCAVerification",
    "join-doc": "unsafeSkipCAVerification",
}
"""The examples that kubeboot refuses, each with a field that the error names."""
POLICY = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n"
HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"


@pytest.mark.parametrize("path", sorted(EXAMPLES.glob("*.yaml")), ids=lambda p: p.stem)
def test_the_migrated_file_is_equivalent_to_the_kubeadm_file(
    path: pathlib.Path, tmp_path: pathlib.Path
) -> None:
    ran = run("config", "migrate", str(path))
    assert "Traceback" not in ran.err
    if path.stem in REFUSED:
        assert (ran.code, ran.out) == (4, "") and REFUSED[path.stem] in ran.err
        return
    assert ran.code == 0, ran.err
    made = tmp_path / "cluster.yaml"
    made.write_text(ran.out)
    purpose = Purpose(joins_cluster="join" in path.stem, include_files=False)
    again = loader.load(Sources(files=[str(made)]), purpose)
    assert again.spec == loader.load(Sources(files=[str(path)]), PRINT).spec
    assert again.warnings == ()


def test_per_run_settings_are_reported_with_their_flags() -> None:
    ran = run("config", "migrate", str(EXAMPLES / "full-init-supported.yaml"))
    assert ran.code == 0
    for words in (
        "the bootstrap token is not part of a Cluster document: run init or join with --token-file",
        "run init or join with --skip-phases preflight\n",
        "run init or join with --ignore-preflight-errors IsPrivilegedUser",
        "certificateKey is not part of a Cluster document: run init or join with --certificate-key-file",
        "etcd.local.imageTag has no effect: ",
    ):
        assert words in ran.err
    assert "c0izixklcxtmnze7" not in ran.err + ran.out, "a token is a secret"
    assert "e6a2eb85" not in ran.err + ran.out, "a certificate key is a secret"


def test_migrate_prints_only_the_settings_of_its_input() -> None:
    text = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nclusterName: a\n"
    ran = run("config", "migrate", "-", stdin=text)
    assert (ran.out, ran.err) == (f"{HEAD}clusterName: a\n", "")


def test_migrate_ignores_the_default_cluster_file(tmp_path: pathlib.Path) -> None:
    own = tmp_path / "own.yaml"
    own.write_text(f"{HEAD}clusterName: own\n")
    text = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n"
    assert run("config", "migrate", "-", stdin=text, default_file=own).out == HEAD


def test_print_shows_file_paths_and_inlines_the_files_with_effective(tmp_path: pathlib.Path) -> None:
    policy, patches = tmp_path / "policy.yaml", tmp_path / "patches"
    policy.write_text(POLICY)
    patches.mkdir()
    (patches / "etcd+merge.yaml").write_text("metadata: {labels: {a: b}}\n")
    text = f"{HEAD}audit: {{policyFile: {policy}}}\npatches: {{directory: {patches}}}\n"
    named = yaml_text.load(run("config", "print", "--config", "-", stdin=text).out)
    assert named["audit"]["policyFile"] == str(policy) and named["patches"]["directory"] == str(patches)
    ran = run("config", "print", "--effective", "--config", "-", stdin=text)
    read = yaml_text.load(ran.out)
    assert read["audit"]["policy"]["rules"] == [{"level": "Metadata"}] and "policyFile" not in read["audit"]
    assert read["patches"]["inline"] == [
        {"target": "etcd", "type": "merge", "patch": "metadata: {labels: {a: b}}\n"}
    ]
    assert run("config", "print", "--config", "-", stdin=ran.out).out == ran.out


def test_problems_in_a_referenced_file_are_reported_at_the_line_that_references_it(
    tmp_path: pathlib.Path,
) -> None:
    policy = tmp_path / "policy.yaml"
    policy.write_text("apiVersion: v1\nkind: Policy\nrules: []\n")
    ran = run("config", "validate", "-", stdin=f"{HEAD}audit:\n  policyFile: {policy}\n")
    assert ran.code == 4
    assert "<stdin>:4: audit.policyFile: apiVersion: must be audit.k8s.io/v1\n" in ran.err
    assert "<stdin>:4: audit.policyFile: rules: must be a list with at least one item\n" in ran.err


def test_every_run_setting_has_a_suggested_flag() -> None:
    import dataclasses

    from kubeboot.config.layers import RunSettings

    assert len(schema.suggest_flags(RunSettings())) == 0
    settings = RunSettings(
        **{f.name: _some(f.name) for f in dataclasses.fields(RunSettings)}  # type: ignore[arg-type]
    )
    assert len(schema.suggest_flags(settings)) == len(dataclasses.fields(RunSettings))


def _some(name: str) -> object:
    import datetime

    from kubeboot.config.layers import ConfiguredSecret

    hidden = {
        "token": ConfiguredSecret("a"),
        "certificate_key": ConfiguredSecret("b"),
        "token_ttl": datetime.timedelta(0),
        "discovery_timeout": datetime.timedelta(0),
    }
    plain = {"dry_run": True, "control_plane": True, "endpoint": "a:1"}
    return {**hidden, **plain}.get(name, ("x",))
