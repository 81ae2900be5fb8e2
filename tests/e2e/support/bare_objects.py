"""Fill the API server of bare.py with the objects of a new cluster."""

from __future__ import annotations

from kubeboot.components.cluster import cluster_info
from kubeboot.components.credentials import bootstrap_token, certificates
from kubeboot.components.kubelet import config
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step, Target
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.clients import client
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from kubeboot.pki import tokens
from kubeboot.steps import objects
from tests.e2e.support import bare
from tests.fakes.addons import addon_objects
from tests.fakes.host import FakeHost
from tests.fakes.signer import sign_cluster_info

SPEC = ClusterSpec()
CP = NodeSettings(
    name="cp-1", address="10.0.0.11", role="control_plane", taints=((CONTROL_PLANE_LABEL, "", "NoSchedule"),)
)


def where(server: bare.Bare) -> str:
    return f"127.0.0.1:{server.port}"


def known(server: bare.Bare) -> Values:
    vals = Values()
    vals.put(certificates.CA, Secret(server.authority))
    return vals


def all_objects(server: bare.Bare) -> tuple[Step, ...]:
    """Return steps for all objects of a new cluster, including addons, with namespaces before contents."""
    addons = [obj for image in ("kube-proxy", "coredns", "flannel") for obj in addon_objects(image, SPEC)]
    own = cluster_info.steps(SPEC, where(server), config.kubelet_config(SPEC))
    return (*own, *(objects.ensure_object(obj, "addon") for obj in addons))


def sign(api: client.Client, token: tokens.BootstrapToken) -> None:
    """Sign cluster-info as kube-controller-manager would. It does not run in these tests."""
    info = api.get("v1", "ConfigMap", "cluster-info", "kube-public")
    assert info is not None
    signature = {tokens.SIGNATURE_PREFIX + token.id: sign_cluster_info(info["data"]["kubeconfig"], token)}
    api.patch_merge("v1", "ConfigMap", "cluster-info", {"data": signature}, "kube-public")


def furnish(server: bare.Bare, api: client.Client) -> tokens.BootstrapToken:
    """Create all objects that a joining machine reads, and return a bootstrap token."""
    target, vals = Target(FakeHost(), api), known(server)
    [step] = bootstrap_token.steps(CP)
    for each in (*all_objects(server), step):
        each.apply(target, vals)
    made: tokens.BootstrapToken = step.read(target.view, bootstrap_token.TOKEN).reveal().token
    sign(api, made)
    return made
