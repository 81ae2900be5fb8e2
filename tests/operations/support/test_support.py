"""The support bundle has everything useful, has no secrets, and never overwrites an existing file."""

from __future__ import annotations

import base64
import datetime
import json
import os
import shlex
import stat
import string
import tarfile
import urllib.parse
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from kubeboot.base import errors, installation, log, templating, yaml_text
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import StepFinished
from kubeboot.host.api import CommandFailed
from kubeboot.host.local import LocalView
from kubeboot.host.model import Process
from kubeboot.operations.support import archive, redact, secret_values, sources
from kubeboot.pki import build, pem
from tests.cli.actions import replaced
from tests.cli.support import run
from tests.fakes import optional_addons
from tests.fakes.api import FakeApi
from tests.fakes.entries import File
from tests.fakes.host import FakeHost

AT = datetime.datetime(2026, 11, 21, 3, 0, tzinfo=datetime.UTC)
KEY = "-----BEGIN PRIVATE KEY-----\n{0}\n-----END PRIVATE KEY-----\n"
LINES = {name: f"MIGHAgEAMBMGByqGSM49canary{name}" for name in ("ca", "sa", "etcd", "kubelet", "embedded")}
CANARIES = {
    **{f"key-{name}": line for name, line in LINES.items()},
    "data": base64.b64encode(KEY.format(LINES["embedded"]).encode()).decode(),
    "token": "0123456789abcdef",
    "bearer": "canary-bearer-of-a-kubeconfig",
    "env": "canary-in-the-environment",
    "flag": "canary-oidc-secret",
    "registry": "canary-registry-password",
    "login": "canary-docker-login",
    "proxy": "canary-proxy-password",
    "logged": "canary-that-was-logged",
    "toml": "canary-in-toml",
    "argv": "canary-in-argv",
    "certificate-key": "c" * 64,
    "encryption": "canaryOfTheKeyForSecretsInEtcd+/abcdefghijk=",
}


def machine() -> FakeHost:
    """Return a control plane with a secret in every place that could contain one."""
    host = FakeHost()
    for name, directory in (("ca", ""), ("sa", ""), ("etcd", "etcd/")):
        _put(host, f"/etc/kubernetes/pki/{directory}{name}.key", KEY.format(LINES[name]))
    _put(host, "/var/lib/kubelet/pki/kubelet.key", KEY.format(LINES["kubelet"]))
    user = {"client-key-data": CANARIES["data"], "token": CANARIES["bearer"]}
    _put(host, "/etc/kubernetes/admin.conf", json.dumps({"users": [{"name": "a", "user": user}]}))
    _put(host, "/root/login.json", _login())
    keys = {"secretbox": {"keys": [{"name": "key1", "secret": CANARIES["encryption"]}]}}
    _put(host, "/etc/kubernetes/pki/encryption.yaml", json.dumps({"resources": [{"providers": [keys]}]}))
    config = {
        "registries": [{"credentialsFile": "/root/login.json", "password": CANARIES["registry"]}],
        "proxy": f"http://me:{CANARIES['proxy']}@proxy:3128",
        "apiServer": {
            "extraArgs": [{"name": "oidc-client-secret", "value": CANARIES["flag"]}],
            "extraEnvs": [{"name": "SOME_NAME", "value": CANARIES["env"]}],
        },
        "bootstrapTokens": [{"token": f"abcdef.{CANARIES['token']}"}],
        "networking": {"podSubnet": "10.244.0.0/16"},
    }
    _put(host, "/etc/kubeboot/cluster.yaml", json.dumps(config))
    container = {
        "command": ["kube-apiserver", f"--oidc-client-secret={CANARIES['flag']}", "--secure-port=6443"],
        "env": [{"name": "SOME_NAME", "value": CANARIES["env"]}],
    }
    _put(host, "/etc/kubernetes/manifests/kube-apiserver.yaml", json.dumps({"containers": [container]}))
    toml = f'version = 3\n[a.auth]\npassword = """\n{CANARIES["toml"]}"""\n'
    _put(host, "/etc/containerd/config.toml", toml)
    said = [f"{name} says {value} aloud" for name, value in CANARIES.items() if name in _SPOKEN]
    _put(host, "/var/log/pods/kube-system_etcd-cp-1_1/etcd/0.log", "\n".join([*said, "etcd is here"]))
    _put(host, "/var/lib/kubeboot/journal.jsonl", f'{{"run": "join --token abcdef.{CANARIES["token"]}"}}\n')
    host.journals["kubelet.service"] = [
        f'level=info password="{CANARIES["logged"]}" pull {LINES["ca"]}',
        f"fetch https://me:{CANARIES['proxy']}@registry/ --certificate-key {CANARIES['certificate-key']}",
        f"token abcdef.{CANARIES['token']}",
    ]
    host.process_table[7] = Process(7, "helper", "/", ("helper", CANARIES["argv"]))
    return host


_SPOKEN = (
    "encryption",
    *(f"key-{name}" for name in ("ca", "sa", "etcd", "kubelet")),
    "data",
    "bearer",
    "registry",
    "login",
)


def _login() -> str:
    auth = base64.b64encode(f"me:{CANARIES['login']}".encode()).decode()
    return json.dumps({"auths": {"registry": {"auth": auth}}})


def _put(host: FakeHost, path: str, text: str) -> None:
    host.write(path, text.encode(), 0o600)


def _api() -> FakeApi:
    meta = {"name": "e", "namespace": "kube-system"}
    return FakeApi({"apiVersion": "v1", "kind": "Event", "metadata": meta, "message": "pulled"})


def test_the_bundle_contains_no_secret_of_the_machine(tmp_path: Path) -> None:
    packed = archive.pack(machine(), _api(), AT, str(tmp_path / "s.tar.gz"))
    assert packed.problems == ()
    with tarfile.open(packed.path) as file:
        found = {m.name: file.extractfile(m).read().decode() for m in file.getmembers()}  # type: ignore[union-attr]
    for name, canary in CANARIES.items():
        assert [part for part, text in found.items() if canary in text or canary in part] == [], name


def test_the_bundle_contains_the_diagnostic_files() -> None:
    host = machine()
    parts, problems = archive.collect_parts(host, _api(), AT)
    assert problems == []
    assert "--secure-port=6443" in parts["files/etc/kubernetes/manifests/kube-apiserver.yaml"]
    assert "10.244.0.0/16" in parts["files/etc/kubeboot/cluster.yaml"]
    assert "etcd is here" in parts["files/var/log/pods/kube-system_etcd-cp-1_1/etcd/0.log"]
    assert json.loads(parts["versions.json"])["kubeboot"]
    assert json.loads(parts["cluster/events.json"])[0]["message"] == "pulled"
    assert "/etc/kubernetes/pki/ca.key Stat(kind='file', mode=384" in parts["files/listing.txt"]
    assert {"units/kubelet.service.json", "runtime/images.json", "machine/facts.json"} <= parts.keys()


def test_the_bundle_contains_the_journal_of_every_unit_that_kubeboot_installs() -> None:
    units = {path.stem for path in (installation.TEMPLATES / "systemd").glob("*.j2")}
    assert set(sources.UNITS) == units
    host = machine()
    for unit in units:
        _put(host, f"/etc/systemd/system/{unit}", "[Unit]\n")
        host.journals[unit] = [f"a line from {unit}"]
    host.daemon_reload()
    parts, _ = archive.collect_parts(host, _api(), AT)
    assert {unit for unit in units if f"a line from {unit}" in parts.get(f"units/{unit}.log", "")} == units


def test_the_bundle_contains_the_last_lines_of_a_large_log(tmp_path: Path) -> None:
    """Reading stops at 256 MiB, far from the end of a log that the kubelet did not rotate."""
    log = tmp_path / "0.log"
    with log.open("wb") as file:
        file.write(b"first line\n")
        file.truncate(1 << 30)  # a hole, which takes no space
        file.seek(0, os.SEEK_END)
        file.write(b"\nlast line\n")
    [(name, text)] = sources._read_ends(LocalView(), (str(log),), "files")
    assert (name, len(text), text.endswith("last line\n")) == (f"files{log}", 1 << 20, True)


def test_a_failing_source_is_reported_and_does_not_affect_the_others() -> None:
    host = machine()
    with mock.patch.object(host, "containers", side_effect=CommandFailed("ctr is not there")):
        parts, problems = archive.collect_parts(host, _api(), AT)
    assert problems == ["containers: ctr is not there"]
    assert "runtime/containers.json" not in parts
    assert "runtime/images.json" in parts


def test_the_bundle_is_collected_even_if_the_api_is_unavailable() -> None:
    api = _api()
    api.unavailable = "connection refused"
    parts, problems = archive.collect_parts(machine(), api, AT)
    (problem,) = problems
    assert problem.startswith("events: ") and problem.endswith("connection refused")
    assert json.loads(parts["cluster/status.json"])["problem"] == "connection refused"
    assert "cluster/events.json" not in parts


def test_the_bundle_of_an_empty_machine_is_collected_without_problems() -> None:
    parts, problems = archive.collect_parts(FakeHost(), FakeApi(), AT)
    assert problems == []
    assert "machine/facts.json" in parts


def test_the_bundle_has_mode_0600_and_never_overwrites_a_file(tmp_path: Path) -> None:
    to = tmp_path / "s.tar.gz"
    archive.pack(FakeHost(), FakeApi(), AT, str(to))
    assert stat.S_IMODE(to.stat().st_mode) == 0o600
    before = to.read_bytes()
    with pytest.raises(errors.UsageProblem, match="file exists"):
        archive.pack(FakeHost(), FakeApi(), AT, str(to))
    assert to.read_bytes() == before


def test_a_symlink_at_the_output_path_is_not_followed(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "target")
    with pytest.raises(errors.UsageProblem):
        archive.pack(FakeHost(), FakeApi(), AT, str(tmp_path / "link"))
    assert not (tmp_path / "target").exists()


def test_a_file_that_cannot_be_parsed_is_left_out_entirely() -> None:
    host = FakeHost()
    host.files["/etc/kubeboot/broken.yaml"] = File(b"password: [canary\n\t}")
    parts, _ = archive.collect_parts(host, FakeApi(), AT)
    assert parts["files/etc/kubeboot/broken.yaml"].startswith("(left out")


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("--tls-private-key-file=/etc/kubernetes/pki/apiserver.key", None),
        ("--service-account-issuer=https://kubernetes.default", None),
        ("authentication: {anonymous: {enabled: false}}", None),
        ("enableBootstrapToken: true, tokenTTL: 24h", "enableBootstrapToken: ***, tokenTTL: 24h"),
        ("http://me:pw@proxy:3128/x", "http://***@proxy:3128/x"),
        ("--token abcdef.0123456789abcdef x", "--token *** x"),
        ('{"password": "hunter2", "a": 1}', '{"password": "***", "a": 1}'),
        ("Authorization: Bearer abc123", "Authorization: ***"),
        ('level=info passwd="two words" rest', 'level=info passwd="***" rest'),
        (r'msg="{\"password\":\"a\\\"b\",\"c\":1}" x', r'msg="{\"password\":\"***\",\"c\":1}" x'),
        (
            "failed to fetch token: Post https://10.0.0.1: refused",
            "failed to fetch token: *** https://10.0.0.1: refused",
        ),
        ("a\npassword: |\n  one\n  two\nb: c", "a\npassword: ***\nb: c"),
        ("login with password=/two words user=me", "login with password=*** user=me"),
        ("https://me:p/w'd@x@proxy:3128/x y@z", "https://***@proxy:3128/x y@z"),
        ("GET https://10.0.0.1:6443/api by me@example.org", None),
    ],
)
def test_secrets_in_text_are_redacted(line: str, wanted: str | None) -> None:
    assert redact.Cleaner(FakeHost()).clean(line) == (line if wanted is None else wanted)


_plain: Any = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(string.ascii_letters, max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from("abc"), inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.slow
@given(
    _plain,
    st.sampled_from(["password", "registryPassword", "clientSecret", "auth", "access_key", "env"]),
    _plain,
)
def test_all_text_under_a_secret_key_name_is_redacted(around: Any, name: str, value: Any) -> None:
    secret = "canary-of-hypothesis"
    cleaned = redact.without_secrets({"around": around, name: [value, {"deep": secret}, secret]})
    assert secret not in json.dumps(cleaned)
    assert cleaned["around"] == around


def _flow(data: object) -> str:
    return yaml.safe_dump(data, default_flow_style=True, allow_unicode=True)


def _nested(data: object) -> str:
    return json.dumps({"msg": json.dumps({"msg": json.dumps(data)}), "level": "info"})


WRITTEN: dict[str, Callable[[str], str]] = {
    "json": lambda secret: json.dumps({"password": secret, "a": 1}),
    "json-lines": lambda secret: json.dumps({"a": {"password": secret}}, indent=1, ensure_ascii=False),
    "json-in-json": lambda secret: _nested({"a": 1, "clientSecret": secret, "b": 2}),
    "yaml": lambda secret: yaml_text.dump({"a": [{"password": secret, "b": 1}]}),
    "yaml-flow": lambda secret: _flow({"a": {"token": secret, "b": 1}}),
    "yaml-variables": lambda secret: yaml_text.dump({"x": [{"name": "DB_PASSWORD", "value": secret}]}),
    "json-variables": lambda secret: json.dumps([{"name": "DB_PASSWORD", "value": secret}]),
    "toml": lambda secret: f"a = 1\npassword = {templating.toml_string(secret)}\n",
    "option": lambda secret: f"run --password={shlex.quote(secret)} --b",
    "option-and-value": lambda secret: f"run --password {shlex.quote(secret)} --b",
    "arguments": lambda secret: json.dumps(["run", "--token", secret, f"--password={secret}", "b"]),
    "python": lambda secret: repr({"args": ["--token", secret], "api_key": secret}),
    "environment": lambda secret: json.dumps({"Env": ["A=b", f"DB_PASSWORD={secret}"]}),
    "unit": lambda secret: f"Environment={json.dumps(f'DB_PASSWORD={secret}')}\n",
    "log": lambda secret: f"level=info password={json.dumps(secret)} b=1",
    "url": lambda secret: f"fetch http://me:{urllib.parse.quote(secret)}@proxy:3128/x",
}
_SECRETS = st.lists(
    st.sampled_from(" /'\"\\@,:;=#%&{}[]()<>|*!-\néß🔑")
    | st.sampled_from([": ", ", a: ", " #", "''", '""', '\\"']),
    max_size=6,
).map(lambda between: "canary".join(["", *between, ""]))
"""Secrets built so that any unredacted remainder contains a canary."""


@pytest.mark.parametrize("written", WRITTEN.values(), ids=WRITTEN)
@settings(max_examples=30)
@given(secret=_SECRETS)
def test_a_secret_is_redacted_completely_whatever_characters_it_contains(
    written: Callable[[str], str], secret: str
) -> None:
    assert "canary" not in secret_values.hide_values(f"before\n{written(secret)}\nafter")


@pytest.mark.parametrize(
    "password", ["/canary/b+c==", "two canary words", "canary\"\\'", "canary\nlines", "7654321"]
)
def test_a_known_secret_is_redacted_in_every_quoting_style(password: str) -> None:
    host = FakeHost()
    _put(
        host,
        "/etc/kubeboot/cluster.yaml",
        yaml_text.dump({"password": password, "env": {"A": "/etc/kubeboot"}}),
    )
    cleaner = redact.Cleaner(host)
    for written in (str, json.dumps, repr, shlex.quote, lambda text: json.dumps(json.dumps(text))):
        assert "canary" not in cleaner.clean(f"it says {written(password)} aloud")
        assert password not in cleaner.clean(f"it says {written(password)} aloud")
    assert cleaner.clean("see /etc/kubeboot") == "see /etc/kubeboot"


def test_each_line_of_a_real_private_key_is_redacted() -> None:
    host = FakeHost()
    text = pem.encode_key(build.new_key()).decode()
    host.files["/etc/kubernetes/pki/ca.key"] = File(text.encode())
    said = redact.Cleaner(host).clean("\n".join(f"somebody logged {line}" for line in text.splitlines()))
    assert not [line for line in text.splitlines()[1:-1] if line in said and len(line) > 20]


def test_the_command_prints_only_the_file_name_to_stdout(tmp_path: Path) -> None:
    packed = archive.SupportBundle("out.tar.gz", ("a", "b"), ("containers: no",))
    with replaced("support", return_value=packed) as asked:
        ran = run("support", "-o", "out.tar.gz")
    assert asked.call_args.args[-1] == "out.tar.gz"
    assert (ran.code, ran.out) == (0, "out.tar.gz\n")
    assert "left out: containers: no" in ran.err
    assert "2 files" in ran.err


_LICENSED = {
    "title": "Shop",
    "options": {
        "licenseKey": {"title": "The licence", "secret": True, "default": "canary-default"},
        "greeting": {"title": "The greeting"},
    },
    "question": {"ask": "Does it run?", "path": "/version"},
}
_POD_LOG = "/var/log/pods/kube-system_shop_1/shop/0.log"


@pytest.mark.parametrize("value", ["canary-value", ["canary-value"], {"name": "canary-value"}], ids=repr)
@pytest.mark.parametrize("declared", ["inline", "/etc/kubeboot/addons", "addons", "/elsewhere"])
def test_an_addon_option_is_hidden_unless_it_is_declared_as_not_secret(declared: str, value: Any) -> None:
    host = FakeHost()
    inline = {"shop": {"description": _LICENSED, "objects": "kind: Secret\ndata: {a: canary-object}"}}
    config = {
        "addons": {
            "shop": {"licenseKey": value, "greeting": "good morning"},
            "metrics-server": {"replicas": 2},
        },
        "addonTemplates": {"inline": inline} if declared == "inline" else {"directory": declared},
    }
    _put(host, "/etc/kubeboot/cluster.yaml", yaml_text.dump(config))
    _put(host, "/etc/kubeboot/addons/shop/addon.yaml", yaml_text.dump(_LICENSED))
    _put(host, _POD_LOG, "started with canary-value")
    parts, problems = archive.collect_parts(host, _api(), AT)
    assert ([name for name, text in parts.items() if "canary" in text], problems) == ([], [])
    assert "replicas: 2" in parts["files/etc/kubeboot/cluster.yaml"]
    assert ("good morning" in parts["files/etc/kubeboot/cluster.yaml"]) is (declared != "/elsewhere")


@pytest.mark.parametrize("path", ["kubeboot/secret.yaml", "kubeboot/cluster.yaml", "kubernetes/manifests/a"])
def test_secret_manifests_and_unknown_files_are_not_packed(path: str) -> None:
    host, encoded = FakeHost(), base64.b64encode(b"canary-data").decode()
    secret = {"kind": "Secret", "data": {"name": encoded}, "stringData": {"url": "canary-text"}}
    _put(host, f"/etc/{path}", yaml_text.dump_all([secret, {"kind": "List", "items": [secret]}]))
    _put(host, "/etc/kubeboot/values.yaml", "licence: canary-of-a-chart")
    parts, _ = archive.collect_parts(host, _api(), AT)
    assert [name for name, text in parts.items() if "canary" in text or encoded in text] == []


@pytest.mark.parametrize("text", ["password: [canary\n\t}", "addons: [canary]", "addons: {a: canary}"])
def test_a_malformed_configuration_reveals_nothing(text: str) -> None:
    host = FakeHost()
    _put(host, "/etc/kubeboot/cluster.yaml", text)
    assert "canary" not in archive.collect_parts(host, _api(), AT)[0]["files/etc/kubeboot/cluster.yaml"]


@pytest.mark.parametrize(
    "path", ["kubeboot/cluster.yaml", "kubernetes/kubeboot-config.yaml", "kubernetes/etcd-machine.yaml"]
)
@pytest.mark.parametrize(
    "settings",
    [
        *(
            {"etcd": {"snapshots": {"command": command}}}
            for command in (
                'curl -u backup:canary-1 -T "$1" https://example.org/',
                "upload -pcanary-1 $1",
                "KEY=canary-1 upload $1",
                "curl -H 'X-Key: canary-1' -T $1 https://example.org/",
                "echo canary-1|upload --key=-",
            )
        ),
        {"hosts": [{"ssh": {"options": {"ProxyCommand": "sshpass -p canary-1 ssh -W %h:%p jump"}}}]},
        {"containerd": {"httpProxy": "http://me:canary%2D1@proxy:3128"}},
        {"apiServer": {"extraArgs": [{"name": "licence", "value": "canary-1"}]}},
        {"kubelet": {"staticPodURLHeader": {"X-Key": ["canary-1"]}}},
        {"etcd": {"future": {"field": ["canary-1"]}}},
    ],
    ids=str,
)
def test_a_setting_that_is_not_public_is_in_no_part(path: str, settings: dict[str, Any]) -> None:
    host = FakeHost()
    _put(host, f"/etc/{path}", yaml_text.dump({**settings, "clusterName": "workshop"}))
    _put(host, _POD_LOG, f"workshop refuses canary-1: {json.dumps(settings)}")
    parts, problems = archive.collect_parts(host, _api(), AT)
    assert ([name for name, text in parts.items() if "canary" in text], problems) == ([], [])
    assert "workshop refuses" in parts[f"files{_POD_LOG}"]


def test_the_documents_of_kubeadm_are_understood() -> None:
    host, argument = FakeHost(), {"name": "licence", "value": "canary-1"}
    registration = {"name": "worker-1", "kubeletExtraArgs": [argument]}
    document = {"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "InitConfiguration"}
    _put(host, "/etc/kubeboot/cluster.yaml", yaml_text.dump({**document, "nodeRegistration": registration}))
    _put(host, _POD_LOG, "worker-1 has canary-1")
    assert archive.collect_parts(host, _api(), AT)[0][f"files{_POD_LOG}"] == "worker-1 has ***"


def test_no_name_leaves_the_archive(tmp_path: Path) -> None:
    names = ("../../a", "/etc/b", "w-1/files/../../cp-1/c", "..\\d", "e/./...", "f\n\0\udc80")
    archive.save("../x", (dict.fromkeys(names, ""), []), AT, str(tmp_path / "s.tar.gz"), dry_run=False)
    with tarfile.open(tmp_path / "s.tar.gz") as file:
        assert len(set(file.getnames())) == len(names)
        for name in file.getnames():
            assert name.startswith("kubeboot-support-") and name.isprintable()
            assert ".." not in name and "\\" not in name and os.path.normpath(name) == name


def test_a_secret_option_is_not_shown_in_the_diff_of_an_object(monkeypatch: pytest.MonkeyPatch) -> None:
    events: list[object] = []
    monkeypatch.setattr(optional_addons, "quiet", events.append)
    objects = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, namespace: kube-system}\n"
    objects += "data:\n  a: {{ options.licenseKey }}\n"
    description = {**_LICENSED, "question": optional_addons.MINE["question"]}
    spec = ClusterSpec.model_validate(
        {"addonTemplates": {"inline": {"shop": {"description": description, "objects": objects}}}}
    )
    optional_addons.enable(optional_addons.a_cluster(), "shop", spec, greeting="a").raise_for_failure()
    assert "create ConfigMap kube-system/a" in repr(events) and "canary" not in repr(events)


def test_the_diffs_of_addons_in_earlier_logs_are_not_packed() -> None:
    host, path = FakeHost(), f"{log.default_directory(os.environ, os.geteuid())}/a.log"
    diffs = {"addons/shop/a": "+a: 'canary'\n", "dns/a": '+replicas: 3\n-key "it\'s canary"\n'}
    events = (StepFinished(step, "cp-1", "", "changed", 1, 1, diff=diff) for step, diff in diffs.items())
    _put(host, path, "\n".join(map(str, events)))
    text = archive.collect_parts(host, _api(), AT)[0][f"files{path}"]
    assert "canary" not in text and "+replicas: 3" in text
