"""Values of components' environment variables appear in pods and a Secret, never in ConfigMaps or diffs."""

from __future__ import annotations

import base64

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, StaticPod
from kubeboot.components.node.leave import MoveEndpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ApiServer, ClusterSpec, Etcd, Variable
from kubeboot.engine.step import Drift, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiAccessDenied, Object
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects import configmaps, environment
from kubeboot.plans import init
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

CA = tls.authority().certificate
SECRET = "correct horse: 'battery'"
SPEC = ClusterSpec(
    control_plane_endpoint="a.b:8443",
    api_server=ApiServer(extra_envs=(Variable(name="TOKEN", value=SECRET), Variable(name="NONE", value=""))),
    etcd=Etcd(extra_envs=(Variable(name="TOKEN", value="of etcd"),)),
)


class Allowed(FakeApi):
    """A fake API that denies read access to Secrets."""

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        if kind == "Secret":
            raise ApiAccessDenied("no", status=403)
        return super().get(api_version, kind, name, namespace)


def cluster(api: FakeApi, *, earlier: bool = False) -> FakeApi:
    """Add the objects that init creates. `earlier` selects the old format, with values in the ConfigMap."""
    made = configmaps.kubeboot_config(SPEC, "a.b:8443")
    if earlier:
        made["data"]["cluster.yaml"] = yaml_text.dump(configmaps.cluster_document(SPEC, "a.b:8443"))
    elif not isinstance(api, Allowed):
        api.apply(*environment.objects(SPEC))
    api.apply(made)
    return api


def test_configmaps_contain_only_variable_names() -> None:
    for made in (configmaps.kubeadm_config(SPEC, "a.b:8443"), configmaps.kubeboot_config(SPEC, "a.b:8443")):
        (text,) = made["data"].values()
        assert "TOKEN" in text
        assert "battery" not in text
        assert "of etcd" not in text


@pytest.mark.parametrize("earlier", [False, True])
def test_a_client_that_can_read_secrets_gets_the_variable_values(earlier: bool) -> None:
    found = kube_cluster.cluster_spec(cluster(FakeApi(), earlier=earlier))
    assert found.api_server.extra_envs == SPEC.api_server.extra_envs
    assert found.etcd.extra_envs == SPEC.etcd.extra_envs


def test_a_join_token_gets_only_the_variable_names() -> None:
    found = kube_cluster.cluster_spec(cluster(Allowed()))
    assert found.api_server.extra_envs == (Variable(name="TOKEN", value=""), Variable(name="NONE", value=""))


def test_the_secret_is_created_before_the_values_are_removed_from_the_configmaps() -> None:
    steps = init.plan(SPEC, NodeSettings("cp-1", "192.0.2.11", "control_plane"), FakeSource(), ()).steps
    (keeps,) = [step.id for step in steps if environment.ENVIRONMENT_SECRET in step.id]
    named = {step.id: step for step in steps}
    assert keeps in named["cluster/kubeboot-config"].requires & named["cluster/kubeadm-config"].requires
    assert environment.objects(ClusterSpec()) == ()


def test_removing_a_control_plane_preserves_the_variable_values() -> None:
    """This also applies if the values were only in a ConfigMap written by an earlier kubeboot version."""
    api = cluster(FakeApi(), earlier=True)
    step = MoveEndpoint(id="x", title="", on="@cluster", removed=("a.b",), target="192.0.2.12", authority=CA)
    step.apply(Target(FakeHost(), api), Values())
    text = api.get("v1", "ConfigMap", "kubeboot-config", "kube-system")
    assert text is not None
    assert "battery" not in text["data"]["cluster.yaml"]
    found = kube_cluster.cluster_spec(api)
    assert found.control_plane_endpoint == "192.0.2.12:8443"
    assert found.api_server.extra_envs == SPEC.api_server.extra_envs


def test_diffs_show_which_variable_changes_and_no_value() -> None:
    def pod(*values: str) -> StaticPod:
        variables = tuple((f"V{n}", value) for n, value in enumerate(values))
        return StaticPod("etcd", "x", ("etcd",), 0, (), (), (("cpu", "1m"),), (), variables=variables)

    host = FakeHost()
    host.write(pod().path, pod("first\nsecret", "same secret").render("").encode())
    step = EnsureStaticPod(
        id="x", title="", on="cp-1", pod=pod("second secret", "same secret", "third secret")
    )
    drift = step.check(View(host, FakeApi()), Values())
    assert isinstance(drift, Drift)
    assert "secret" not in (drift.diff or "")
    assert "-      value: *** (changed)" in (drift.diff or "")
    assert '+    - name: "V2"' in (drift.diff or "")


def test_the_secret_stores_values_verbatim() -> None:
    (secret,) = environment.objects(SPEC)
    assert base64.b64decode(secret["data"]["api_server.TOKEN"]).decode() == SECRET
