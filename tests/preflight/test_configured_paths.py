"""Every path in the schema is delivered to the machines or checked there. A new field must choose one."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest

from kubeboot.config import component_schema, included_files
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.plans import node_settings
from kubeboot.preflight import configured_paths
from kubeboot.preflight.model import PreflightContext
from tests.every import every
from tests.fakes.host import FakeHost
from tests.preflight import seeds

pytestmark = pytest.mark.sim

PATH = "/srv/own/file"
SCHEMA, COMPONENTS = ClusterSpec.model_json_schema(by_alias=True), component_schema.for_version("")
IS_PATH = re.compile(r"(file|path|dir|directory|bundle|conf)$", re.IGNORECASE)
NOT_ON_MACHINES = re.compile(
    r"artifacts\..*|(hosts\.)?ssh\.keyFile"  # read where kubeboot runs
    r"|etcd\.dataDir|etcd\.snapshots\.directory|audit\.log\.path"
    r"|kubelet\.(podLogs|volumePlugin)Dir"  # created
    r"|hosts\.files\.(path|fromFile)"  # written, from where kubeboot runs
    r"|kubelet\.staticPodPath"  # cannot be changed
    r"|profile|dns\..*orefile|.*\.mountPath"  # not paths on a machine
)
NOT_READ = re.compile(
    r"audit-log-path|cert-dir|debug-socket-path|lock-file|write-config-to|.*volume-plugin-dir"  # written
    r"|config-dir|root-dir|pod-manifest-path"  # refused
    r"|manifest-url"
)
SECTIONS = {
    "kube-apiserver": "apiServer",
    "kube-controller-manager": "controllerManager",
    "kube-scheduler": "scheduler",
    "etcd": "etcd",
}
REQUIRED = {"endpoints": ["https://192.0.2.9:2379"], "mountPath": "/inside"}
VOLUME = {"name": "own", "hostPath": "/srv/own", "mountPath": "/inside", "pathType": "DirectoryOrCreate"}


def documents(schema: dict[str, Any], field: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each field whose name suggests a path, with the smallest document that sets it."""
    if "$ref" in schema:
        schema = SCHEMA["$defs"][schema["$ref"].rpartition("/")[2]]
    if schema.get("type") == "string" and IS_PATH.search(field):
        yield field, PATH
    for choice in schema.get("anyOf", ()):
        yield from documents(choice, field)
    if "items" in schema:
        yield from ((name, [value]) for name, value in documents(schema["items"], field))
    required = {name: REQUIRED.get(name, "x") for name in schema.get("required", ())}
    for key, inner in schema.get("properties", {}).items():
        for name, value in documents(inner, f"{field}.{key}".lstrip(".")):
            yield name, {**required, key: value}


FIELDS = dict(documents(SCHEMA)) | {
    f"kubelet.{name}": {"kubelet": {name: PATH}}
    for name in COMPONENTS.types["KubeletConfiguration"]
    if IS_PATH.search(name)
}
FLAGS = [
    (component, name)
    for component, flags in {**COMPONENTS.flags, "etcd": {"client-crl-file": "string"}}.items()
    for name, kind in flags.items()
    if kind in ("string", "stringArray", "namedCertKey")
    and re.search("file|path|dir|conf|cert|key|manifest", name)
    and not NOT_READ.fullmatch(name)
]


def parse(document: object) -> ClusterSpec:
    return ClusterSpec.model_validate_json(json.dumps(document))


def messages(document: object, host: FakeHost, role: Role = "control_plane") -> str:
    spec = parse(document)
    context = PreflightContext(spec, node_settings.derive(spec, seeds.FIT, role), seeds.FIT, host)
    return "\n".join(map(str, configured_paths.configured_paths(context)))


@every("field", [field for field in FIELDS if not NOT_ON_MACHINES.fullmatch(field)])
def test_a_field_is_delivered_or_checked(field: str) -> None:
    stage = seeds.Stage(seeds.fit(), spec=parse(FIELDS[field]))
    if field not in included_files.list_paths(stage.spec):
        assert [finding for finding in stage.findings() if PATH in finding.message]
        stage.host.write(PATH, b"content")
        assert not [finding for finding in stage.findings() if PATH in finding.message]


@pytest.mark.slow
@every("flag", FLAGS)
def test_the_file_of_a_flag_is_checked_at_the_host_path_of_its_volume(flag: tuple[str, str]) -> None:
    (component, name), host = flag, FakeHost()
    document: dict[str, Any] = {"node": {"kubeletExtraArgs": [{"name": name, "value": PATH}]}}
    if section := SECTIONS.get(component):
        document = {section: {"extraArgs": [{"name": name, "value": "/inside/file"}]}}
        assert "is not mounted" in messages(document, host) and not messages(document, host, "worker")
        document[section]["extraVolumes"] = [VOLUME]
    assert f"{PATH}, which {component} needs for --{name}, does not exist" in messages(document, host)
    host.write(f"{PATH}/program" if name.endswith("-dir") else PATH, b"")
    assert not messages(document, host)


@every("profile", ["kubeadm", "default", "hardened"])
def test_files_that_kubeboot_writes_need_not_exist(profile: str) -> None:
    flags = {"extraArgs": [{"name": "v", "value": "2"}]}
    document = {"profile": profile, **dict.fromkeys(SECTIONS.values(), flags)}
    assert not messages(document | {"apiServer": {**flags, "encryptSecrets": True}}, FakeHost())


def test_the_host_path_of_a_patched_volume_must_have_the_right_type() -> None:
    patch = json.dumps({"spec": {"volumes": [{"name": "own", "hostPath": {"path": PATH, "type": "File"}}]}})
    document, host = {"patches": {"inline": [{"target": "kube-scheduler", "patch": patch}]}}, FakeHost()
    host.symlink(PATH, "target")
    assert "does not exist" in messages(document, host)
    host.mkdir("/srv/own/target")
    assert "is a directory, not a file" in messages(document, host)


def test_the_file_of_an_admission_plugin_is_checked() -> None:
    config = {"plugins": [{"name": "EventRateLimit", "path": "/inside/file"}]}
    assert PATH in messages(
        {"admission": {"config": config}, "apiServer": {"extraVolumes": [VOLUME]}}, FakeHost()
    )
