"""The files of pools in a Cluster file: their notation, their sources, and what is refused."""

from __future__ import annotations

from pathlib import Path

import pytest

from kubeboot.config import file_sources, layers, loader
from kubeboot.config.problems import ConfigProblems, Origin
from kubeboot.config.spec import MachineFile
from tests.config.support import load

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
SECRET = "s3cr3t-0123456789abcdef"
DROP_IN = "/etc/containerd/conf.d"


def document(fields: str, more: str = "") -> str:
    return f"{HEAD}pools:\n  all:\n    files:\n    - {{{fields}}}\n{more}"


def only_file(loaded: loader.LoadedConfig) -> MachineFile:
    (file,) = loaded.spec.pools["all"].files
    return file


@pytest.mark.parametrize(
    ("fields", "mode"),
    [
        ("content: x", 0o644),
        ("fromEnv: X", 0o600),
        ("fromFile: x", 0o600),
        *((f"content: x, mode: {each}", 0o640) for each in ('"0640"', "0640", "0o640", '"640"')),
        ("content: x, mode: 04755", 0o4755),
    ],
)
def test_modes_are_octal(fields: str, mode: int) -> None:
    assert only_file(load(document(f"path: /etc/x, {fields}"))).permissions == mode


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        *((f"path: /etc/x, content: x, mode: {each}", "octal") for each in ("644", "420", "0648", "rw-")),
        ("path: /etc/x, content: x, fromEnv: X", "cannot be combined"),
        ("path: /etc/x, fromEnv: $X", "name of a variable"),
        ("path: /etc/x, content: x, owner: 'a:b:c'", "not an owner"),
        ("path: /etc/x, content: x, restart: --all", "systemd unit"),
        ("path: etc/x, content: x", "absolute path"),
        ("path: /, content: x", "absolute path"),
        ("path: /etc/x/, content: x", "write it as /etc/x"),
        ("path: /var/run/x, content: x", "reboot"),
        ("path: /etc/x, content: x}\n    - {path: /etc/x, content: y", "twice"),
        ("path: /etc/x, content: x}\n    - {path: /etc/x/y, content: y", "both"),
        *(
            (f"path: {each}, content: x", "kubeboot needs")
            for each in (
                "//etc/kubernetes/admin.conf",
                "/etc/x/../kubernetes/./pki//ca.key",
                "/etc/kubernetes",
                "/etc",
                "/etc/crictl.yaml/x",
                "/var/lib/etcd/member/x",
                DROP_IN,
            )
        ),
        (f"path: {DROP_IN}/a.conf, content: ''", "would not read"),
        (f"path: {DROP_IN}/a/b.toml, content: ''", "would not read"),
        (f"path: {DROP_IN}/a.toml, content: 'a ='", "not valid TOML"),
        (f"path: {DROP_IN}/a.toml, content: 'version = 5'", "`version`"),
        (f'path: {DROP_IN}/a.toml, content: "version = 3\\n[plugins.cri]"', "plugin"),
        (
            f"path: {DROP_IN}/a.toml, content: \"version = 3\\n[plugins.'io.containerd.grpc.v1.cri'.cni]\"",
            "would ignore",
        ),
    ],
)
def test_a_mistake_is_refused_with_its_line(fields: str, words: str) -> None:
    with pytest.raises(ConfigProblems) as raised:
        load(document(fields))
    (problem,) = raised.value.problems
    assert words in str(problem)
    assert problem.origin and problem.origin.line >= 6


@pytest.mark.parametrize(
    "path",
    [
        "/etc/kubeboot/s3-credentials",
        f"{DROP_IN}/50-local.toml",
        "/var/lib/kubelet/config.yaml.d/50-local.conf",
        "/var/lib/kubelet/seccomp/audit.json",
        "/etc/default/kubelet",
        "/etc/systemd/system/kubelet.service.d/50-local.conf",
        "/etc/kubernetes/manifests/mine.yaml",
        "/etc/kubernetes/pki/oidc-ca.crt",
        "/usr/local/bin/mine",
    ],
)
def test_the_documented_files_of_the_user_are_allowed(path: str) -> None:
    load(document(f"path: {path}, content: ''"))


def test_a_file_is_read_as_bytes_beside_the_cluster_file(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(b"\0\xff\r\n")
    (tmp_path / "c.yaml").write_text(document("path: /etc/x, fromFile: key"))
    sources = loader.Sources(files=[str(tmp_path / "c.yaml")])
    assert only_file(loader.load(sources, layers.CREATE)).data == b"\0\xff\r\n"
    (tmp_path / "key").write_bytes(bytes(file_sources.MAX_BYTES + 1))
    with pytest.raises(ConfigProblems) as raised:
        loader.load(sources, layers.CREATE)
    assert "too large" in str(raised.value.problems[0])
    for purpose in (layers.VALIDATE, layers.PRINT, layers.USER_DATA):
        loaded = loader.load(sources, purpose)
        assert only_file(loaded).data is None and not loaded.problems


@pytest.mark.parametrize(("value", "data"), [(SECRET, SECRET.encode()), ("", None)])
def test_a_variable_is_in_no_document(monkeypatch: pytest.MonkeyPatch, value: str, data: bytes) -> None:
    monkeypatch.setenv("X", value)
    loaded = load(document("path: /etc/x, fromEnv: X"))
    assert only_file(loaded).data == data
    assert SECRET not in repr(loaded) + loaded.spec.model_dump_json()


def test_invalid_secret_toml_is_not_quoted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("X", f"[{SECRET}]\n[{SECRET}]")
    with pytest.raises(ConfigProblems) as raised:
        load(document(f"path: {DROP_IN}/a.toml, fromEnv: X"))
    assert SECRET not in str(raised.value.problems[0])


def test_the_settings_of_a_cluster_name_no_source(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("X", SECRET)
    pools = {"all": {"files": ({"path": "/etc/x", "fromEnv": "X"},)}}
    stored = loader.Sources(inventory=[layers.Setting(("pools",), pools, Origin("the cluster"))])
    assert only_file(loader.load(stored, layers.CREATE)).data is None
