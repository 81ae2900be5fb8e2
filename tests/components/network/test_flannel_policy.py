"""The admission policy for flannel's token: which clusters get it, and that it is removed with flannel."""

from __future__ import annotations

import base64
import gzip
import json

import pytest

from kubeboot.components.cluster import addons
from kubeboot.components.network import flannel
from kubeboot.config.spec import ClusterSpec
from tests.fakes.kubeadm_site import KubeadmSite
from tests.fakes.typed import type_init
from tests.fakes.world import World

KEYS = [
    ("admissionregistration.k8s.io/v1", kind, "kubeboot-flannel")
    for kind in ("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding")
]


@pytest.mark.parametrize("encryption", ["none", "wireguard"])
@pytest.mark.parametrize("subnet", ["10.244.0.0/16", "10.244.0.0/16,fd00:244::/56"])
def test_the_policy_covers_all_that_flannels_account_may_write(encryption: str, subnet: str) -> None:
    spec = ClusterSpec.model_validate({"networking": {"encryption": encryption, "podSubnet": subnet}})
    (addon,) = (each for each in addons.ADDONS if each.name == "flannel")
    objects = {obj["kind"]: obj for obj in addon.objects(spec, "image")}
    policy, binding = (objects[kind] for _, kind, _ in KEYS)
    pods = objects["DaemonSet"]
    account = f"{pods['metadata']['namespace']}:{pods['spec']['template']['spec']['serviceAccountName']}"
    (condition,) = policy["spec"]["matchConditions"]
    assert condition["expression"] == f"request.userInfo.username == 'system:serviceaccount:{account}'"
    writes = [each for each in objects["ClusterRole"]["rules"] if {*each["verbs"]} - {"get", "list", "watch"}]
    (covered,) = policy["spec"]["matchConstraints"]["resourceRules"]
    assert [(each["resources"], each["verbs"]) for each in writes] == [(covered["resources"], ["patch"])]
    assert covered["operations"] == ["UPDATE"] and policy["spec"]["failurePolicy"] == "Fail"
    assert binding["spec"] == {"policyName": policy["metadata"]["name"], "validationActions": ["Deny"]}


@pytest.mark.sim
@pytest.mark.slow
def test_the_next_init_adds_what_is_missing() -> None:
    world = World("cp-1")
    type_init(world, "")
    for key in KEYS:
        assert not flannel.lacks_policy(world.api, ClusterSpec())
        assert world.api.delete(*key) and flannel.lacks_policy(world.api, ClusterSpec())
        type_init(world, "")
    assert all(world.api.get(*key) for key in KEYS)


@pytest.mark.sim
@pytest.mark.slow
def test_a_users_own_pod_network_gets_no_policy() -> None:
    world = World("cp-1")
    type_init(world, "networking: {podNetwork: none}")
    assert not any(world.api.get(*key) for key in KEYS)
    assert not flannel.lacks_policy(
        world.api, ClusterSpec.model_validate({"networking": {"podNetwork": "none"}})
    )


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("is_earlier", [False, True])
def test_the_rollback_of_an_adoption_removes_the_policy(is_earlier: bool) -> None:
    site = KubeadmSite()
    site.adopt({})
    assert all(site.api.get(*key) for key in KEYS)
    if is_earlier:
        secret = site.api.get("v1", "Secret", "kubeboot-adoption", "kube-system")
        assert secret is not None
        saved = json.loads(gzip.decompress(base64.b64decode(secret["data"]["objects"])))
        saved["missing"] = [key for key in saved["missing"] if tuple(key[:3]) not in KEYS]
        data = {"objects": base64.b64encode(gzip.compress(json.dumps(saved).encode())).decode()}
        site.api.patch_merge("v1", "Secret", "kubeboot-adoption", {"data": data}, "kube-system")
    site.undo()
    assert not any(site.api.get(*key) for key in KEYS)
