"""Files, directories, flags and defaults are merged: the last value wins, and its origin is recorded."""

from __future__ import annotations

import json
import pathlib
import sys
from types import FrameType
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import yaml_text
from kubeboot.config import layers, loader, schema
from kubeboot.config.layers import Layer, Setting
from kubeboot.config.loader import Sources
from kubeboot.config.problems import ConfigProblems, Origin
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec
from tests.config.support import load
from tests.malformed.curated import HEAD


def _spec(**changes: Any) -> ClusterSpec:
    return ClusterSpec.model_validate(changes)


def test_the_defaults_break_no_rule() -> None:
    assert all_rules.check(ClusterSpec()) == []


def test_extra_args_that_repeat_or_extend_the_required_values_are_accepted() -> None:
    same = {
        "apiServer": {
            "anonymous-auth": "true",
            "authorization-mode": "Node,RBAC,Webhook",
            "secure-port": "6443",
        },
        "controllerManager": {
            "controllers": "*,bootstrapsigner,tokencleaner,-ttl",
            "cluster-cidr": "10.244.0.0/16",
            "allocate-node-cidrs": "true",
        },
        "scheduler": {"secure-port": "10259"},
    }
    lines = [
        f"{section}: {{extraArgs: {json.dumps([{'name': n, 'value': v} for n, v in flags.items()])}}}"
        for section, flags in same.items()
    ]
    assert all_rules.check(load("\n".join((HEAD, *lines))).spec) == []


def test_a_comprehensive_file_is_loaded_and_survives_a_round_trip() -> None:
    text = f"""{HEAD}
clusterName: prod
kubernetesVersion: "1.37"
controlPlaneEndpoint: k8s.example.org:8443
single: true
networking: {{podSubnet: 10.10.0.0/16, serviceSubnet: 10.20.0.0/16, dnsDomain: corp.local}}
apiServer:
  bindPort: 7443
  certSANs: [a.example.org, "*.example.org", 10.9.9.9, "fd00::1"]
  extraArgs: [{{name: v, value: "4"}}, {{name: v, value: ""}}]
  extraEnvs: [{{name: A.b-c, value: d}}]
  extraVolumes: [{{name: a, hostPath: /a, mountPath: /b, readOnly: false, pathType: DirectoryOrCreate}}]
controllerManager: {{}}
etcd: {{dataDir: /data/etcd}}
loadBalancer: {{port: 9443}}
certificates: {{algorithm: RSA-4096, validityDays: 30, caValidityDays: 3650}}
artifacts: {{bundle: /b, imageRepository: "registry.example.org:5000/k8s"}}
node:
  name: cp-1.example.org
  advertiseAddress: 10.0.0.11
  labels: {{example.org/disk: ssd, node.kubernetes.io/pool: a, empty: ""}}
  taints: [{{key: a, effect: NoSchedule}}]
"""
    spec = load(text).spec
    assert (spec.cluster_name, spec.kubernetes_version, spec.single) == ("prod", "v1.37.3", True)
    assert spec.api_server.cert_sans == ("a.example.org", "*.example.org", "10.9.9.9", "fd00::1")
    assert spec.api_server.extra_volumes[0].path_type == "DirectoryOrCreate"
    assert spec.node.taints is not None
    printed = yaml_text.dump(schema.to_full_document(spec))
    assert load(printed).spec == spec


def test_json_is_read_too(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "c.json"
    path.write_text(json.dumps(schema.to_full_document(_spec(cluster_name="j"))))
    assert loader.load(Sources(files=[str(path)])).spec.cluster_name == "j"


def test_the_files_of_a_directory_are_loaded_in_name_order(tmp_path: pathlib.Path) -> None:
    for name, cluster in (("20-b.yaml", "b"), ("10-a.yml", "a"), (".hidden.yaml", "h"), ("c.txt", "t")):
        (tmp_path / name).write_text(f"{HEAD}clusterName: {cluster}\n")
    found = loader.load(Sources(files=[str(tmp_path)]))
    assert found.spec.cluster_name == "b"
    assert [pathlib.Path(s).name for s in found.sources] == ["10-a.yml", "20-b.yaml"]


def test_the_documents_of_one_file_are_merged() -> None:
    text = f"{HEAD}networking: {{podSubnet: 10.1.0.0/16}}\n---\n{HEAD}networking: {{dnsDomain: a.local}}\n"
    spec = load(text).spec
    assert (spec.networking.pod_subnet, spec.networking.dns_domain) == ("10.1.0.0/16", "a.local")


def test_loading_takes_linear_time_in_the_number_of_documents() -> None:
    """Count function calls: merging a document must not revisit the settings of all earlier documents."""
    calls = 0

    def count(frame: FrameType, event: str, argument: object) -> None:
        nonlocal calls
        calls += event == "call" and frame.f_code.co_filename == layers.__file__

    text = "---\n".join(f"{HEAD}node: {{labels: {{a{number}: b}}}}\n" for number in range(200))
    sys.setprofile(count)
    try:
        spec = load(text).spec
    finally:
        sys.setprofile(None)
    assert len(spec.node.labels) == 200 and calls < 200 * 50


def test_a_problem_names_the_file_and_line_of_the_effective_value(tmp_path: pathlib.Path) -> None:
    first, second = tmp_path / "1.yaml", tmp_path / "2.yaml"
    first.write_text(f"{HEAD}clusterName: A\nnetworking: {{dnsDomain: B}}\n")
    second.write_text(f"{HEAD}\n\nclusterName: C\n")
    with pytest.raises(ConfigProblems) as caught:
        loader.load(Sources(files=[str(first), str(second)]))
    assert [str(p.origin) for p in caught.value.problems] == [f"{first}:4", f"{second}:5"]


@pytest.mark.parametrize("server", ["10.0.0.53:", "10.0.0.53:²", f"10.0.0.53:{'9' * 5000}"], ids=range(3))
def test_a_name_server_with_an_invalid_port_is_refused(server: str) -> None:
    with pytest.raises(ConfigProblems) as caught:
        load(f"{HEAD}dns: {{upstream: ['{server}']}}\n")
    assert "is not a name server's address" in str(caught.value.problems[0])


def test_the_default_file_is_optional_and_is_loaded_if_it_exists(tmp_path: pathlib.Path) -> None:
    default = tmp_path / "cluster.yaml"
    assert loader.load(Sources(default=default)).spec == ClusterSpec()
    default.write_text(f"{HEAD}clusterName: d\n")
    assert loader.load(Sources(default=default)).sources == (str(default),)


def test_problems_only_in_flags_are_usage_errors_and_others_are_configuration_errors() -> None:
    flag = Setting(("clusterName",), "A_B", Origin("--x", field="--x", command_line=True))
    with pytest.raises(ConfigProblems) as caught:
        loader.load(Sources(flags=[flag]))
    assert (caught.value.exit_code, str(caught.value.problems[0])[:4]) == (2, "--x:")
    with pytest.raises(ConfigProblems) as caught:
        load(f"{HEAD}networking: {{dnsDomain: B}}\n", flags=[flag])
    assert (caught.value.exit_code, len(caught.value.problems)) == (4, 2)


def _layer(data: dict[str, Any], name: str) -> Layer:
    def paths(value: Any, at: tuple[str | int, ...]) -> dict[tuple[str | int, ...], Origin]:
        found = {at: Origin(name)} if at else {}
        for key, inner in value.items() if isinstance(value, dict) else ():
            found |= paths(inner, (*at, key))
        return found

    return Layer(data, paths(data, ()))


def test_mappings_are_merged_and_lists_replaced() -> None:
    lower = _layer({"a": {"x": 1, "y": (1, 2)}, "b": 1}, "low")
    upper = _layer({"a": {"y": (3,), "z": 4}}, "up")
    merged = layers.merge(lower, upper)
    assert merged.data == {"a": {"x": 1, "y": (3,), "z": 4}, "b": 1}
    assert {p: o.source for p, o in merged.origins.items() if len(p) == 2} == {
        ("a", "x"): "low", ("a", "y"): "up", ("a", "z"): "up",
    }  # fmt: skip


TREES = st.recursive(
    st.integers() | st.text(max_size=3),
    lambda inner: st.dictionaries(st.sampled_from("abc"), inner, max_size=3),
    max_leaves=8,
).filter(lambda t: isinstance(t, dict))


@given(TREES, TREES)
def test_merging_is_idempotent_and_an_empty_layer_changes_nothing(
    a: dict[str, Any], b: dict[str, Any]
) -> None:
    lower, upper = _layer(a, "a"), _layer(b, "b")
    once = layers.merge(lower, upper)
    assert layers.merge(once, upper).data == once.data
    assert layers.merge(lower, Layer()).data == a
    assert layers.merge(Layer(), upper).data == b


@given(TREES, TREES)
def test_every_merged_value_has_the_origin_of_its_layer(a: dict[str, Any], b: dict[str, Any]) -> None:
    merged = layers.merge(_layer(a, "a"), _layer(b, "b"))

    def look(value: Any, at: tuple[str | int, ...]) -> None:
        for key, inner in value.items() if isinstance(value, dict) else ():
            look(inner, (*at, key))
        if at and not isinstance(value, dict):
            origin = merged.origins[at].source
            source: Any = {"a": a, "b": b}[origin]
            for part in at:
                source = source[part]
            assert source == value

    look(merged.data, ())
