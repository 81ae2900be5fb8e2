"""kubeboot's cluster objects match those that kubeadm 1.37.1 created on a real API server.

golden/kubeadm-1.37.1-objects.json was recorded from `kubeadm init phase upload-config` and `bootstrap-token`
against a bare kube-apiserver of that version, with the configuration that SPEC describes.
"""

from __future__ import annotations

import base64
import datetime
import json
import pathlib
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kubeboot.base import clocks, yaml_text
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes
from kubeboot.config import derived
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap import bootstrap_tokens, rbac
from kubeboot.kube.clients import kinds
from kubeboot.kube.objects import configmaps
from kubeboot.pki import tokens

GOLDEN = pathlib.Path(__file__).parents[2] / "golden" / "kubeadm-1.37.1-objects.json"
WHERE = "10.0.0.11:8443"
SPEC = ClusterSpec.model_validate_json(
    json.dumps(
        {
            "kubernetesVersion": "v1.37.1",
            "apiServer": {
                "certSANs": ["k.example"],
                "extraArgs": [{"name": "audit-log-path", "value": "-"}],
                "extraEnvs": [{"name": "GODEBUG", "value": "x"}],
                "extraVolumes": [
                    {"name": "v", "hostPath": "/a", "mountPath": "/b", "readOnly": True, "pathType": "File"}
                ],
            },
            "etcd": {
                "serverCertSANs": ["e.example"],
                "extraArgs": [{"name": "quota-backend-bytes", "value": "1"}],
            },
            "scheduler": {"extraArgs": [{"name": "v", "value": "2"}]},
        }
    )
)

Recorded = dict[tuple[str, str], dict[str, Any]]


def key(obj: Any) -> tuple[str, str]:
    return obj["kind"], obj["metadata"]["name"]


@pytest.fixture(scope="module")
def recorded() -> Recorded:
    return {key(obj): obj for obj in json.loads(GOLDEN.read_text())}


def test_rbac_matches_kubeadm(recorded: Recorded) -> None:
    theirs = {k: obj for k, obj in recorded.items() if "Role" in k[0]}
    ours = {key(obj): obj for obj in rbac.objects() if key(obj)[1] in {name for _, name in theirs}}
    assert {k: bare(obj) for k, obj in ours.items()} == {k: bare(obj) for k, obj in theirs.items()}


def bare(obj: dict[str, Any]) -> dict[str, Any]:
    """Return the object with sorted subjects and without the fields that the recording adds."""
    told = {k: v for k, v in obj.items() if k not in ("apiVersion", "subjects")}
    return {**told, "subjects": sorted(obj.get("subjects", ()), key=lambda s: s["name"])}


def test_the_only_additional_rbac_objects_are_kubeboots_and_the_admin_binding(recorded: Recorded) -> None:
    more = {key(obj)[1] for obj in rbac.objects()} - {name for _, name in recorded}
    assert more == {
        "kubeadm:cluster-admins",
        "kubeboot:cluster-config",
        "kubeboot:api-servers",
        "kubeboot:list-nodes",
        "kubeboot:node-pods",
    }


def test_each_rbac_rule_grants_read_access_to_only_one_named_object() -> None:
    """Except for Nodes, which joining machines get and list, and what a Node needs for its pods."""
    for obj in rbac.objects():
        for rule in obj.get("rules", ()):
            if (rule["resources"], rule["verbs"]) == (["nodes"], ["list"]):
                continue
            if key(obj)[1] == "kubeboot:node-pods":
                assert rule["resourceNames"] == [
                    "coredns",
                    "kube-proxy",
                    "kube-root-ca.crt",
                    haproxy_kubeadm_nodes.NAME,
                    *(f"kubeboot-workloads-{each}" for each in ("adopt", "os", "remove", "up", "upgrade")),
                ]
                continue
            assert rule["verbs"] == ["get"]
            assert len(rule.get("resourceNames", ())) == (0 if rule["resources"] == ["nodes"] else 1)


def test_the_administrators_are_bound_first() -> None:
    assert key(rbac.objects()[0]) == ("ClusterRoleBinding", "kubeadm:cluster-admins")


def test_kubeadm_config_matches_kubeadm_without_environment_variable_values(recorded: Recorded) -> None:
    theirs = recorded["ConfigMap", "kubeadm-config"]
    ours = configmaps.kubeadm_config(SPEC, WHERE)
    assert ours["metadata"] == theirs["metadata"]
    read = [yaml_text.load(obj["data"]["ClusterConfiguration"]) for obj in (ours, theirs)]
    tuned = [{"name": name, "value": value} for name, value in derived.CONTROLLER_MANAGER_FLAGS]
    server = {**read[1]["apiServer"], "extraEnvs": [{"name": "GODEBUG", "value": ""}]}
    assert read[0] == {**read[1], "apiServer": server, "controllerManager": {"extraArgs": tuned}}


def test_cluster_info_matches_kubeadm(recorded: Recorded) -> None:
    theirs = recorded["ConfigMap", "cluster-info"]
    ours = configmaps.cluster_info(b"CA", WHERE)
    read = [yaml_text.load(obj["data"]["kubeconfig"]) for obj in (ours, theirs)]
    assert [config["clusters"] for config in read] == [read[1]["clusters"]] * 2
    assert not any(config["users"] or config["contexts"] for config in read)


def test_a_token_secret_matches_kubeadm(recorded: Recorded) -> None:
    theirs = recorded["Secret", "bootstrap-token-abcdef"]
    found = bootstrap_tokens.from_secret(theirs)
    assert found is not None and found.expires is not None
    assert bootstrap_tokens.to_secret(found) == theirs


def test_kubelet_config_has_the_hash_that_kubeadm_uses_to_detect_edits() -> None:
    made = configmaps.kubelet_config({"kind": "KubeletConfiguration"})
    assert made["data"]["kubelet"] == "kind: KubeletConfiguration\n"
    assert list(made["metadata"]["annotations"].values()) == [
        "sha256:0c9e48f2d43103363e942755f66aed6417462dba490c0fd86df75ec2f86edc0c"
    ]


def test_machine_specific_settings_are_omitted_from_the_cluster_config() -> None:
    spec = SPEC.model_copy(
        update={
            "node": SPEC.node.model_copy(update={"name": "only-here"}),
            "artifacts": SPEC.artifacts.model_copy(
                update={"bundle": "/srv/bundle", "image_repository": "r.example"}
            ),
        }
    )
    text = configmaps.kubeboot_config(spec, WHERE)["data"]["cluster.yaml"]
    assert "only-here" not in text and "/srv/bundle" not in text
    assert yaml_text.load(text)["artifacts"] == {"imageRepository": "r.example"}
    assert yaml_text.load(text)["controlPlaneEndpoint"] == WHERE


WORDS = st.text(st.characters(codec="utf-8", exclude_categories=("Cs", "Cc")), max_size=20)
CODES = st.text(tokens.ALPHABET, min_size=16, max_size=16)
TIMES = st.none() | st.datetimes(
    min_value=datetime.datetime(2020, 1, 1), timezones=st.just(datetime.UTC)
).map(lambda t: t.replace(microsecond=0))


@example(16 * "0", None, "true", set())
@given(CODES, TIMES, WORDS, st.sets(st.sampled_from(bootstrap_tokens.USAGES)))
def test_a_token_round_trips_through_its_secret(
    code: str, expires: datetime.datetime | None, words: str, usages: set[str]
) -> None:
    token = bootstrap_tokens.StoredToken(
        tokens.BootstrapToken(code[:6], code),
        expires,
        words,
        tuple(sorted(usages)),
        (tokens.BOOTSTRAP_GROUP,),
    )
    assert bootstrap_tokens.from_secret(bootstrap_tokens.to_secret(token)) == token
    assert token.token.secret not in repr(token).replace(words, "")


@given(
    st.dictionaries(st.sampled_from(["token-id", "token-secret", "expiration", "x"]), st.binary(max_size=20))
)
def test_an_arbitrary_secret_parses_to_a_token_or_none(data: dict[str, bytes]) -> None:
    coded = {name: base64.b64encode(value).decode() for name, value in data.items()}
    found = bootstrap_tokens.from_secret({"type": tokens.SECRET_TYPE, "data": coded})
    assert found is None or found.token.id == data["token-id"].decode()


@pytest.mark.parametrize("stamp", ["2030-01-01T00:00:00", "tomorrow"])
def test_a_secret_with_an_invalid_expiration_is_not_a_token(stamp: str) -> None:
    made: Any = bootstrap_tokens.to_secret(bootstrap_tokens.StoredToken(tokens.generate()))
    made["data"]["expiration"] = base64.b64encode(stamp.encode()).decode()
    assert bootstrap_tokens.from_secret(made) is None


def test_a_token_is_valid_for_joining_only_with_both_usages_a_group_and_before_expiry() -> None:
    now = clocks.utc_now()
    assert bootstrap_tokens.StoredToken(tokens.generate()).is_valid(now)
    assert not bootstrap_tokens.StoredToken(tokens.generate(), usages=("signing",)).is_valid(now)
    assert not bootstrap_tokens.StoredToken(tokens.generate(), groups=()).is_valid(now)
    assert not bootstrap_tokens.StoredToken(tokens.generate(), expires=now).is_valid(now)


@pytest.mark.parametrize(
    ("api_version", "kind", "namespace", "name", "path"),
    [
        ("v1", "Node", None, "cp-1", "/api/v1/nodes/cp-1"),
        ("v1", "Node", "ignored", None, "/api/v1/nodes"),
        ("v1", "Pod", None, None, "/api/v1/pods"),
        ("apps/v1", "Deployment", "a", "b", "/apis/apps/v1/namespaces/a/deployments/b"),
        (rbac.API_VERSION, "Role", "a", "x:y?z", f"/apis/{rbac.API_VERSION}/namespaces/a/roles/x%3Ay%3Fz"),
    ],
)
def test_paths(api_version: str, kind: str, namespace: str | None, name: str | None, path: str) -> None:
    assert kinds.RESOURCES[api_version, kind].path(namespace, *filter(None, (name,))) == path
