"""A team keeps its site in Git, and changes it only through the pull requests and jobs of docs/git.md."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.e2e.support import git_site, oidc
from tests.e2e.support.git_site import Site
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import kubectl, nodes
from tests.e2e.support.upgrading import NEW, versions

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=2, since="1.36"),
]


@pytest.fixture(scope="module")
def site(lab: Lab, place: Path) -> Site:
    return Site(lab, place)


@pytest.fixture(scope="module")
def issuer(cp: Machine) -> oidc.Issuer:
    started = oidc.Issuer(cp)
    started.start()
    return started


def setting(**fields: object) -> git_site.Edit:
    return lambda cluster, _: cluster.update(fields)


def test_the_first_merge_creates_the_cluster(lab: Lab, site: Site) -> None:
    site.commit("create", site.first_files, setting(kubernetesVersion="1.36"))
    assert "a new cluster would be created" in site.review("create")
    (cluster_id,) = re.findall("`clusterID: (.*?)`", site.merge("create").err)
    assert set(nodes(lab)) == {"cp-1", "worker-1", "worker-2"}
    site.commit("identify", setting(clusterID=cluster_id))
    assert "nothing would change" in site.review("identify")
    site.merge("identify")


def test_a_merge_adds_oidc_and_a_manifest(site: Site, cp: Machine, issuer: oidc.Issuer) -> None:
    def add(cluster: dict[str, Any], directory: Path) -> None:
        cluster |= {
            "oidc": yaml.safe_load(issuer.cluster_file())["oidc"],
            "addons": git_site.CLUSTER["addons"],
        }
        (directory / "addons/site").mkdir(parents=True)
        (directory / "addons/site/admins.yaml").write_text(yaml.safe_dump(git_site.MANIFEST))

    site.commit("oidc", add)
    comment = site.review("oidc")
    assert re.search(r"(?s)restart +cp-1.*\+ oidc: .*create ClusterRoleBinding admins", comment), comment
    site.merge("oidc")
    ann = issuer.login("ann", groups=["admins"])
    eventually("the login", 60, lambda: cp.run("kubectl", ann, "get", "nodes", check=False).code == 0)


def test_reverting_that_merge_undoes_both(site: Site, cp: Machine, issuer: oidc.Issuer) -> None:
    site.revert("revert")
    comment = site.review("revert")
    assert re.search(r"(?s)- delete .*ClusterRoleBinding\S* admins.*- oidc: ", comment), comment
    site.merge("revert")
    refused = cp.run("kubectl", issuer.login("ann", groups=["admins"]), "get", "nodes", check=False)
    assert "You must be logged in" in refused.err
    assert kubectl(cp, "get", "clusterrolebinding", "admins", "--ignore-not-found") == ""


def test_editing_the_version_upgrades(lab: Lab, site: Site) -> None:
    site.commit("upgrade", setting(kubernetesVersion=git_site.CLUSTER["kubernetesVersion"]))
    comment = site.review("upgrade")
    assert re.search(r"upgrade Kubernetes from v1\.36.*\n! drain .*worker-1, worker-2", comment), comment
    site.merge("upgrade")
    assert set(versions(lab).values()) == {NEW}


def test_a_merge_removes_a_worker_and_outdates_another_plan(lab: Lab, site: Site, cp: Machine) -> None:
    site.commit("dns", setting(dns={"replicas": 1}))
    site.review("dns")
    site.commit("remove", lambda cluster, _: cluster["hosts"].pop())
    assert re.search("- remove +worker-2", site.review("remove"))
    site.merge("remove")
    assert set(nodes(lab)) == {"cp-1", "worker-1"}
    assert lab["worker-2"].host.stat("/etc/kubernetes/kubelet.conf") is None

    assert re.search(r"(?s)another run has changed.*hosts\.worker-2", site.apply("dns", "dns", code=4).err)
    site.git("switch", "main")
    site.git("merge", "--no-edit", "dns")
    assert re.search(r"(?s)not those of the plan.*hosts\.worker-2", site.apply("dns", "main", code=4).err)
    assert (
        kubectl(cp, "get", "deployment/coredns", "-n", "kube-system", "-o", "jsonpath={.spec.replicas}")
        == "2"
    )
    site.git("reset", "--hard", "ORIG_HEAD")


def test_the_printed_file_of_the_cluster_has_an_empty_plan(site: Site) -> None:
    printing = "kubeboot config print --running --config site/cluster.yaml >site/printed.yaml"
    site.run(f"{printing}\nkubeboot plan --config site/printed.yaml")
