"""Which settings a complete file records, which it undoes, and which it lacks."""

from __future__ import annotations

import json
from typing import Any

import pytest

from kubeboot.config import complete, existing_cluster, layers, loader, new_cluster, secret_settings
from kubeboot.config.complete import Comparison
from kubeboot.config.layers import Setting
from kubeboot.config.problems import ConfigProblems, Origin
from kubeboot.config.spec import ClusterSpec
from kubeboot.plans import settings
from tests.fakes.settings import DESTINATIONS, RECIPIENTS, VALUES, document
from tests.variants import long

Fields = dict[str, Any]
SECRET = "s3cr3t-value"
_OPTIONS = {
    "key": {"title": "a key", "secret": True},
    "users": {"title": "a", "type": "mapping", "secret": True},
}
_NAMESPACE = "{apiVersion: v1, kind: Namespace, metadata: {name: own}}"
_SECRET_OBJECT = json.dumps(
    {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "a", "namespace": "default"},
        "stringData": {"a": SECRET},
    }
)
WITH_SECRETS: Fields = {
    "apiServer": {"extraEnvs": [{"name": "A", "value": SECRET}]},
    "patches": {"inline": [{"target": "etcd", "patch": f"metadata: {{labels: {{a: {SECRET}}}}}"}]},
    "scheduler": {"extraArgs": [{"name": "master", "value": f"https://ops:{SECRET}@k8s.example.org"}]},
    "addons": {"own": {"key": SECRET, "users": {SECRET: SECRET}}, "bare": {}},
    "addonTemplates": {
        "inline": {
            "own": {"description": {"title": "own", "options": _OPTIONS}, "objects": _NAMESPACE},
            "bare": {"description": {"title": "bare"}, "objects": _SECRET_OBJECT},
        }
    },
}


def load(*files: Fields, flags: tuple[Setting, ...] = ()) -> ClusterSpec:
    head = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster"}
    texts = {str(number): json.dumps(head | fields) for number, fields in enumerate(files)}
    sources = loader.Sources(files=tuple(texts), flags=flags, read=lambda name: [(name, texts[name], None)])
    return loader.load(sources, layers.CREATE).spec


def whole(fields: Fields) -> ClusterSpec:
    return load({"complete": True, **fields})


def changed(first: Fields, last: Fields, between: Fields | None = None) -> ClusterSpec:
    """Return the settings after two complete files, with one that is not complete between them."""
    return resolved(whole(first), load(between or {}), whole(last))


def resolved(created: ClusterSpec, between: ClusterSpec, requested: ClusterSpec) -> ClusterSpec:
    stored = existing_cluster.apply_changes(new_cluster.with_defaults(created), between)
    nulls = Comparison(requested, {}, stored).nulls(Comparison(created, {}, created).declared)
    existing = settings.ExistingCluster(stored, node_options=stored.node)
    return settings.resolve_cluster(settings.Request(requested.removing(nulls)), existing)


def alone(name: str) -> Fields:
    return document({each: VALUES[each] for each in (name, *((RECIPIENTS,) if name in DESTINATIONS else ()))})


@pytest.mark.slow
@pytest.mark.parametrize("profile", ["default", long("kubeadm")])
def test_every_omitted_setting_gets_the_value_of_a_new_cluster(profile: str) -> None:
    rest = {"profile": profile}
    empty, last = load({}), whole(rest)
    new = complete.document(new_cluster.with_defaults(last))
    for name in VALUES.keys() - {"artifacts.versions", "certificates.algorithm"}:
        policy = {"audit": {**alone("audit.policy")["audit"], **alone(name).get("audit", {})}}
        result = resolved(whole(rest | alone(name) | policy), empty, last)
        if (
            name == "apiServer.verifyKubelets"
        ):  # `up` turns it on once it has seen the kubelets' certificates.
            assert result.api_server.verify_kubelets is None
        else:
            assert complete.document(result) == new, name


@pytest.mark.parametrize(("first", "last"), [({"profile": "kubeadm"}, {}), ({}, {"profile": "kubeadm"})])
def test_defaults_follow_the_profile(first: Fields, last: Fields) -> None:
    result = changed(first, last)
    assert (result.save_memory, result.tune_resources) == (not last, not last)


@pytest.mark.parametrize(
    "fields",
    [
        {"kubernetesVersion": "v1.36.8", "artifacts": {"versions": {"runc": "v1.5.3"}}},
        {"clusterName": "shop", "networking": {"podSubnet": "10.8.0.0/16", "dnsDomain": "shop.local"}},
        {"etcd": {"external": {"endpoints": ["https://192.0.2.9:2379"], "caFile": "/etc/own.crt"}}},
        {
            "networking": {"podNetwork": "cilium"},
            "addons": {"cilium": {"version": "1.19.1", "managed": False}},
        },
    ],
)
def test_the_versions_and_what_cannot_change_stay(fields: Fields) -> None:
    assert complete.document(changed(fields, {})) == complete.document(
        new_cluster.with_defaults(whole(fields))
    )


def test_a_handed_over_addon_stays_so_and_its_removal_is_refused() -> None:
    first = {"addons": {"headlamp": {"managed": False}}}
    assert changed(first, {"addons": {"headlamp": {}}}).addons == first["addons"]
    with pytest.raises(ConfigProblems, match="1 problem") as refused:
        changed(first, {})
    assert "is handed over" in str(refused.value.problems[0])


def test_only_the_files_own_keys_leave_a_mapping_but_an_addon_leaves_as_a_whole() -> None:
    first = {
        "kubelet": {"systemReserved": {"cpu": "1"}, "kubeReserved": {"cpu": "1"}},
        "addons": {"local-path": {}},
    }
    between = {"kubelet": {"systemReserved": {"memory": "1Gi"}}, "addons": {"local-path": {"path": "/srv"}}}
    result = changed(first, {}, between)
    assert result.kubelet == {"systemReserved": {"memory": "1Gi"}}
    assert result.addons == {"local-path": {"enabled": False}}


def test_flags_and_other_files_are_not_recorded_and_keep_a_setting() -> None:
    flag = Setting(("openFirewall",), True, Origin("--open-firewall"))
    own = {"complete": True, "kubelet": {"maxPods": 60}}
    spec = load(own, {"kubelet": {"maxPods": 70, "podPidsLimit": 99}, "dns": {"replicas": 3}}, flags=(flag,))
    comparison = Comparison(spec, {}, spec)
    assert comparison.declared == {("kubelet", "maxPods")}
    assert comparison.nulls({("openFirewall",), ("dns", "replicas")}) == ()


@pytest.mark.slow
def test_each_stored_setting_is_lacking_unless_it_is_a_default() -> None:
    empty = load({})
    for name in VALUES.keys() - {"addonTemplates.inline", "networking.restrictVxlan"}:
        given = load(alone(name))
        stored = new_cluster.with_defaults(given)
        assert Comparison(given, {}, stored).lacking({}) == (), name
        assert any(each.startswith(name) for each in Comparison(empty, {}, stored).lacking({})), name


@pytest.mark.slow
def test_a_printed_file_has_no_secret_and_changes_nothing() -> None:
    empty = load({})
    for fields in (
        WITH_SECRETS,
        {"profile": "kubeadm"},
        *map(alone, VALUES.keys() - {"addonTemplates.inline"}),
    ):
        created = whole(fields)
        stored = new_cluster.with_defaults(created)
        printed = complete.printed(stored)
        assert SECRET not in json.dumps(printed)
        requested = whole(printed)
        assert complete.document(resolved(created, empty, requested)) == complete.document(stored)
        assert Comparison(requested, {}, stored).lacking({}) == ()


def test_a_placeholder_is_never_a_value() -> None:
    printed = complete.printed(whole(WITH_SECRETS))
    with pytest.raises(ConfigProblems) as new:
        settings.resolve_cluster(settings.Request(whole(printed)), settings.NoCluster())
    assert len(new.value.problems) == 6
    added = {"apiServer": {"extraEnvs": [*printed["apiServer"]["extraEnvs"], {"name": "B", "value": "b"}]}}
    for first, last in ((WITH_SECRETS, printed | added), ({}, {"scheduler": printed["scheduler"]})):
        with pytest.raises(ConfigProblems) as edited:
            changed(first, last)
        assert "has the placeholder" in str(edited.value.problems[0])


def test_the_keys_among_ciliums_values_are_hidden() -> None:
    values = {"azure": {"clientSecret": SECRET}, "tls": {"ca": {"key": SECRET * 20}}, "routingMode": "native"}
    fields = {"addons": {"cilium": {"values": values}}}
    shown = json.dumps(secret_settings.without_secrets(fields, ClusterSpec()))
    assert SECRET not in shown
    assert "native" in shown
