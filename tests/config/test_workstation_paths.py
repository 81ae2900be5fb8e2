"""Paths on the workstation are relative to their file, and no checkout's place is a difference."""

from __future__ import annotations

import io
import json
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from kubeboot.config import layers, loader, schema
from kubeboot.config.problems import ConfigProblems, Origin
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access import login
from kubeboot.fleet.discovery import record
from kubeboot.inventory import model
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import with_hostnames

HEAD = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster"}
ARTIFACTS = ("bundle", "bundleKeyFile", "directory", "caFile", "credentialsFile", "lockFile", "cacheDir")
BESIDE = (
    *("audit.policyFile", "admission.configFile", "patches.directory", "addonTemplates.directory"),
    *(f"artifacts.{name}" for name in ARTIFACTS),
)
SEARCHED = (
    *("hooks.before_host", "hooks.before_reset", "ssh.keyFile"),
    *("ssh.options.IdentityFile", "ssh.options.certificatefile", "ssh.options.UserKnownHostsFile"),
)
ON_MACHINES = ("etcd.dataDir", "etcd.snapshots.directory", "registryCredentialsFile")


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))


def write(name: str | Path, content: object = "") -> str:
    path = Path(name).absolute()
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(HEAD | content) if isinstance(content, dict) else str(content))
    return str(path)


def nested(field: str, value: object) -> Any:
    name, _, rest = field.partition(".")
    return {name: nested(rest, value) if rest else value}


def loaded(*files: str, **sources: Any) -> loader.LoadedConfig:
    return loader.load(loader.Sources(files=files, **sources), layers.PRINT)


def value(field: str, *files: str, **sources: Any) -> Any:
    found: Any = schema.to_document(loaded(*files, **sources).spec)
    for name in field.split("."):
        found = found[name]
    return found


@pytest.mark.parametrize("field", [*BESIDE, *SEARCHED])
def test_a_path_is_relative_to_the_file_that_contains_it(field: str) -> None:
    meant = write("shared/x")
    write("site/prod/a.yaml", nested(field, "../../shared/x"))
    write("other/b.yaml", {"clusterName": "b"})
    Path("link.yaml").symlink_to("site/prod/a.yaml")
    for files in (["site/prod/a.yaml", "other/b.yaml"], ["site/prod"], ["link.yaml"]):
        assert value(field, *files) == meant
    printed = schema.to_full_document(loaded("site/prod").spec)
    assert value(field, write("copy.yaml", printed)) == meant


@pytest.mark.parametrize("field", BESIDE)
def test_other_sources_have_their_own_directory(field: str, tmp_path: Path) -> None:
    write("x")
    assert value(field, write("site/a.yaml", nested(field, "x"))) == f"{tmp_path}/site/x"
    assert value(field, write("site/a.yaml", nested(field, "~/x"))) == f"{tmp_path}/home/x"
    piped = io.BytesIO(json.dumps(HEAD | nested(field, "x")).encode())
    assert value(field, "-", stdin=piped) == f"{tmp_path}/x"
    settings = [layers.Setting(tuple(field.split(".")), "x", Origin("inventory"))]
    for path in ("site", "site/hosts.ini"):
        assert value(field, inventory=settings, inventory_path=path) == f"{tmp_path}/site/x"
    with pytest.raises(ConfigProblems):  # A cluster's settings must not name files here.
        loaded(inventory=settings)


@pytest.mark.parametrize("field", SEARCHED)
def test_a_file_in_the_working_directory_keeps_its_meaning(field: str) -> None:
    file, own = write("site/a.yaml", nested(field, "x")), write("x")
    assert (value(field, file), loaded(file).warnings) == ("x", ())
    beside = write("site/x")
    (warning,) = loaded(file).warnings
    assert value(field, file) == "x"
    assert f"{own} is used, not {beside}" in warning


def test_a_playbook_beside_the_inventory_keeps_its_meaning() -> None:
    file = write("site/a.yaml", {"hooks": {"before_host": "x"}})
    write("site/x"), write("inventory/x")
    assert value("hooks.before_host", file, inventory_path="inventory/hosts.ini") == "x"


@pytest.mark.parametrize("field", ON_MACHINES)
def test_a_path_on_the_machines_must_be_absolute(field: str) -> None:
    with pytest.raises(ConfigProblems):
        loaded(write("a.yaml", nested(field, "x")))


def test_the_artifacts_of_user_data_are_on_the_machines() -> None:
    file = write("a.yaml", {"artifacts": {"bundle": "x"}})
    with pytest.raises(ConfigProblems):
        loader.load(loader.Sources(files=[file]), layers.USER_DATA)


def test_ssh_reads_a_resolved_option_with_blanks_and_percent_signs() -> None:
    known, key = write("my site%2F/known"), write("my site%2F/key")
    options = {"UserKnownHostsFile": "known /more", "IdentityFile": "key"}
    file = write("my site%2F/a.yaml", {"ssh": {"options": options}, "hosts": [host("cp-1")]})
    settings = login._login(inventory(file).machines[0]).settings()
    assert settings.get_files("userknownhostsfile") == (Path(known), Path("/more"))
    assert settings.get_all("identityfile") == (key,)


DEFAULTS = {"user": "ops", "port": 2222, "jump": "gate", "options": {"Compression": "yes"}}


@pytest.mark.parametrize(
    ("own", "changed"),
    [
        ({}, {}),
        ({"user": "root", "host": "a"}, {"user": "root", "host": "a"}),
        ({"jump": None}, {"jump": None}),
        ({"options": {"compression": "no"}}, {"options": {"compression": "no"}}),
        ({"options": {"Port": "22"}}, {"port": None, "options": {"Port": "22", "Compression": "yes"}}),
        (
            {"options": {"ProxyCommand": "nc"}},
            {"jump": None, "options": {"ProxyCommand": "nc", "Compression": "yes"}},
        ),
    ],
)
def test_a_host_overrides_the_ssh_defaults(own: dict[str, Any], changed: dict[str, Any]) -> None:
    files = write("a.yaml", {"ssh": DEFAULTS}), write("b.yaml", {"hosts": [host("cp-1", ssh=own)]})
    spec = loaded(*files).spec
    expected = {name: each for name, each in (DEFAULTS | changed).items() if each is not None}
    assert spec.hosts[0].ssh.model_dump(exclude_defaults=True) == expected
    assert loaded(write("copy.yaml", schema.to_full_document(spec))).spec.hosts == spec.hosts


@pytest.mark.parametrize("own", [{"host": "a"}, {"hostKey": "a"}, {"local": True}])
def test_what_names_one_machine_is_no_default(own: dict[str, Any]) -> None:
    with pytest.raises(ConfigProblems):
        loaded(write("a.yaml", {"ssh": own}))


def host(name: str, **fields: object) -> dict[str, object]:
    return {"name": name, "role": "control-plane" if name.startswith("cp") else "worker", **fields}


def inventory(file: str) -> model.Inventory:
    config = loaded(file)
    return model.from_cluster_file(config.spec, ", ".join(config.sources), config.written_paths)


@pytest.mark.parametrize("has_own_key", [True, False])
def test_a_machine_that_left_the_file_is_reached_from_another_checkout(has_own_key: bool) -> None:
    write("old/keys/w-1"), write("old/keys/all")
    ssh = {"keyFile": "keys/all", "options": {"Compression": "yes"}}
    staying = [host("cp-1"), host("w-2", ssh={"options": {"Compression": "no"}})]
    hosts = [host("w-1", ssh={"keyFile": "keys/w-1"}), *staying]
    stored = record.encode(inventory(write("old/a.yaml", {"ssh": ssh, "hosts": hosts})).machines)
    Path("old").rename("new")
    assert record.encode(inventory("new/a.yaml").machines) == stored
    if not has_own_key:
        Path("new/keys/w-1").unlink()
    rest = inventory(write("new/a.yaml", {"ssh": ssh, "hosts": staying}))
    left = record.with_common_ssh_options(record.decode(stored)[0], rest)
    key = Path("new/keys", "w-1" if has_own_key else "all").absolute()
    assert login._login(left).options == (("IdentityFile", str(key)), ("Compression", "yes"))
    assert record.decode(record.encode([left])) == record.decode(stored)[:1]


def hosts_of(text: str) -> ClusterSpec:
    return loaded(write("a.yaml", f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nhosts:\n{text}")).spec


def test_own_fields_and_earlier_mappings_win_over_a_merge_key() -> None:
    spec = hosts_of(
        "- {name: a, role: control-plane, ssh: &a {user: a, port: 1}}\n"
        "- {name: b, ssh: &b {user: b, <<: *a, jump: b}}\n"
        "- {name: c, ssh: {<<: [{port: 3, jump: c}, *b], jump: own}}\n"
    )
    logins = [(each.ssh.user, each.ssh.port, each.ssh.jump) for each in spec.hosts]
    assert logins == [("a", 1, None), ("b", 1, "b"), ("b", 3, "own")]


BOMB = "".join(f"- &a{n + 1} {{<<: [*a{n}, *a{n}, *a{n}]}}\n" for n in range(30))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("- name: a\n  ssh: &a {port: x}\n- name: b\n  ssh: {<<: *a}", r"a.yaml:5: hosts\[1\].ssh.port"),
        (
            "- {name: a, ssh: &a {port: 1}}\n- name: b\n  ssh:\n    port: x\n    <<: *a",
            r"a.yaml:7: hosts\[1\]",
        ),
        ("- {name: a, <<: 1}", "needs a mapping"),
        ("- &a {name: a, <<: *a}", "must not contain itself"),
        ("- &a {name: a, <<: {ssh: *a}}", "must not contain itself"),
        ("- {<<: {name: a}, <<: {role: lb}}", "given twice"),
        (f"- &a0 {{name: a}}\n{BOMB}", "use fewer aliases"),
    ],
    ids=range(7),
)
def test_a_mistake_near_a_merge_key_is_located(text: str, said: str) -> None:
    with pytest.raises(ConfigProblems) as raised:
        hosts_of(text)
    assert re.search(said, str(raised.value.output))


SITE = {
    "keys/id": "",
    "audit.yaml": "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}",
    "patches/etcd.yaml": "metadata: {labels: {team: a}}",
}


@pytest.mark.slow
def test_a_plan_from_another_checkout_and_home_is_empty() -> None:
    centre = with_hostnames(DataCentre(), "cp-1 w-1")
    top = Path(centre.directory)
    for name, text in SITE.items():
        write(top / "first" / name, text)
    settings = {
        "audit": {"policyFile": "audit.yaml"},
        "patches": {"directory": "patches"},
        "artifacts": {"lockFile": "lock.yaml", "cacheDir": "~/cache"},
        "ssh": {"user": "ops", "keyFile": "keys/id"},
        "hosts": [host(name, address=centre[name].address) for name in ("cp-1", "w-1")],
    }
    write(top / "first/cluster.yaml", settings)

    def contents(name: str) -> dict[Path, bytes]:
        return {p.relative_to(top / name): p.read_bytes() for p in (top / name).rglob("*") if p.is_file()}

    committed = contents("first")
    centre.run("up --config first/cluster.yaml", env={"HOME": f"{top}/one"}).require_success()
    assert contents("first") == committed
    shutil.move(top / "first", top / "second")
    for source in ("--config second/cluster.yaml", "--from cp-1"):
        centre.run(f"plan {source}", env={"HOME": f"{top}/two"}).require_success()


@pytest.mark.slow
def test_addresses_get_the_ssh_defaults_and_can_be_repeated() -> None:
    centre = with_hostnames(DataCentre(), "cp-1")
    defaults = centre.config("", ssh={"user": "ops"})
    for _ in range(2):
        centre.run(f"up --control-plane {centre['cp-1'].address} --config {defaults}").require_success()
    assert loaded(f"{centre.directory}/cluster.yaml").spec.hosts[0].ssh.user == "ops"
