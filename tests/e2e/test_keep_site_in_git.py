"""A team keeps its site in Git, and changes it only through the pull requests and jobs of docs/git.md.

Its pools set only sysctls of the machines' own network namespaces, and load no module, because lab machines
share the test host's kernel.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pyrage
import pytest
import yaml

from tests.e2e.support import git_site, oidc, restoring
from tests.e2e.support.git_site import Site
from tests.e2e.support.harness import Lab, Machine, difference, eventually, snapshot
from tests.e2e.support.kube import get, kubectl, nodes
from tests.e2e.support.power import start_after_reboots
from tests.e2e.support.scheduled_snapshots import BUCKET, CREDENTIALS, start_s3
from tests.e2e.support.upgrading import NEW, versions
from tests.fakes import s3

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=2, since="1.36"),
]

AGENT, AGENT_FILE = "storage-agent", "/etc/storage-agent.conf"
AGENT_UNIT = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
STORAGE_LABEL, KEEPALIVE = "node-role.kubernetes.io/storage", "net.ipv4.tcp_keepalive_time"
LOG_LINES = "/etc/containerd/conf.d/log-lines.toml"
LONGER_LINES = 'version = 3\n[plugins."io.containerd.cri.v1.runtime"]\nmax_container_log_line_size = 20000\n'
POOLS = {
    "all": {"sysctls": {"net.core.somaxconn": 2048}},
    "storage": {
        "labels": {STORAGE_LABEL: ""},
        "taints": [{"key": "storage", "effect": "PreferNoSchedule"}],
        "kubelet": {"maxPods": 60},
        "sysctls": {KEEPALIVE: 600},
        "packages": ["curl"],
        "services": [AGENT],
        "files": [{"path": AGENT_FILE, "content": "storage\n", "restart": AGENT}],
        "maxUnavailable": 1,
        "healthCheck": 'echo "$KUBEBOOT_MACHINE" >>~/checked',
    },
    "small": {
        "labels": {"size": "small"},
        "kubelet": {"maxPods": 30},
        "files": [{"path": LOG_LINES, "content": LONGER_LINES}],
    },
}
IN_STORAGE = {
    "labels": {STORAGE_LABEL},
    "taints": ["storage"],
    "pods": "60",
    "keepalive": "600",
    "file": "storage\n",
}
IN_SMALL = {"labels": {"size"}, "taints": [], "pods": "30", "keepalive": "7200", "file": "original\n"}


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


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, str]:
    """The state of worker-2 outside the cluster, with an administrator's unit and file."""
    machine = lab["worker-2"]
    machine.put(f"/etc/systemd/system/{AGENT}.service", AGENT_UNIT.encode())
    machine.put(AGENT_FILE, b"original\n")
    machine.run("systemctl", "enable", "--now", AGENT)
    return snapshot(machine)


def process(machine: Machine, unit: str) -> str:
    return machine.run("systemctl", "show", "--value", "--property=InvocationID", unit).out


def sysctl(machine: Machine, key: str) -> str:
    return machine.run("cat", f"/proc/sys/{key.replace('.', '/')}").out.strip()


def pool_of(cp: Machine, machine: Machine) -> dict[str, object]:
    """Return what the machine has of its pool."""
    node = get(cp, "node", machine.name)
    return {
        "labels": {"size", STORAGE_LABEL} & node["metadata"]["labels"].keys(),
        "taints": [each["key"] for each in node["spec"].get("taints", ()) if "/" not in each["key"]],
        "pods": node["status"]["capacity"]["pods"],
        "keepalive": sysctl(machine, KEEPALIVE),
        "file": machine.run("cat", AGENT_FILE, check=False).out,
    }


def require_pool(cp: Machine, machine: Machine, expected: dict[str, object]) -> None:
    eventually("the Node's capacity", 60, lambda: pool_of(cp, machine)["pods"] == expected["pods"])
    assert pool_of(cp, machine) == expected


def test_two_pools_give_the_workers_different_settings(
    lab: Lab, site: Site, cp: Machine, before: dict[str, str]
) -> None:
    def add(cluster: dict[str, Any], directory: Path) -> None:
        cluster["pools"] = POOLS
        cluster["hosts"][1]["pools"] = ["small"]
        cluster["hosts"].append(git_site.host_entry(lab["worker-2"]) | {"pools": ["storage"]})

    small, runtimes = (
        lab["worker-1"],
        {name: process(lab[name], "containerd") for name in ("cp-1", "worker-1")},
    )
    site.commit("pools", add)
    assert re.search("restart +worker-1: .*containerd", site.review("pools"))
    site.merge("pools")
    require_pool(cp, lab["worker-2"], IN_STORAGE)
    require_pool(cp, small, IN_SMALL | {"file": ""})
    assert {sysctl(each, "net.core.somaxconn") for each in lab.machines} == {"2048"}
    assert [name for name, old in runtimes.items() if process(lab[name], "containerd") != old] == ["worker-1"]
    assert "max_container_log_line_size = 20000" in small.run("containerd", "config", "dump").out


def test_a_kubelet_setting_restarts_only_the_kubelets_of_its_pool(lab: Lab, site: Site, cp: Machine) -> None:
    kubelets = {each.name: process(each, "kubelet") for each in lab.machines}
    site.commit("pods", lambda cluster, _: cluster["pools"]["storage"]["kubelet"].update(podPidsLimit=999))
    assert re.findall(r"(?m)^! restart +(.*?):", site.review("pods")) == ["worker-2"]
    site.merge("pods")
    assert [name for name, old in kubelets.items() if process(lab[name], "kubelet") != old] == ["worker-2"]
    assert '"podPidsLimit":999' in kubectl(cp, "get", "--raw", "/api/v1/nodes/worker-2/proxy/configz")


def test_a_machine_moves_to_another_pool_and_a_revert_moves_it_back(
    lab: Lab, site: Site, cp: Machine
) -> None:
    machine = lab["worker-2"]
    agent = process(machine, AGENT)
    site.commit("move", lambda cluster, _: cluster["hosts"][2].update(pools=["small"]))
    site.review("move")
    site.merge("move")
    require_pool(cp, machine, IN_SMALL)
    assert process(machine, AGENT) not in (agent, "\n")
    site.revert("move-back")
    site.review("move-back")
    site.merge("move-back")
    require_pool(cp, machine, IN_STORAGE)
    assert machine.host.stat(LOG_LINES) is None


def test_a_snapshot_is_copied_with_credentials_from_a_variable(site: Site, cp: Machine, place: Path) -> None:
    restoring.install_age(place, cp)
    snapshots = {"s3": start_s3(cp), "recipients": [str(pyrage.x25519.Identity.generate().to_public())]}

    def add(cluster: dict[str, Any], directory: Path) -> None:
        cluster["etcd"] = {"snapshots": snapshots}
        cluster["pools"]["control-plane"] = {"files": [{"path": CREDENTIALS, "fromEnv": "S3_CREDENTIALS"}]}

    site.secrets["S3_CREDENTIALS"] = s3.CREDENTIALS
    site.commit("s3", add)
    comment = site.review("s3")
    assert "not compared" in comment
    applied = site.merge("s3")
    assert cp.run("stat", "-c", "%a %U", CREDENTIALS).out == "600 root\n"
    cp.run("kubeboot", "etcd", "snapshot", "save")
    assert cp.run("ls", BUCKET).out.startswith("etcd_cp-1_")
    stored = kubectl(cp, "get", "configmaps", "--all-namespaces", "-o", "yaml")
    assert s3.SECRET not in f"{comment} {applied} {stored} {(place / 's3.plan').read_text()}"


def test_the_printed_file_of_the_cluster_has_an_empty_plan(site: Site) -> None:
    printing = "kubeboot config print --running --config site/cluster.yaml >site/printed.yaml"
    site.run(f"{printing}\nkubeboot plan --config site/printed.yaml")


def test_a_pool_is_rebooted_after_its_check_and_keeps_its_settings(lab: Lab, site: Site, cp: Machine) -> None:
    start_after_reboots(lab, "worker-2")
    site.run("kubeboot os reboot --limit storage --config site/cluster.yaml\ngrep -x worker-2 ~/checked")
    with Lab.connected(lab.name) as again:
        require_pool(cp, again["worker-2"], IN_STORAGE)
    assert "Drift" not in site.run("kubeboot doctor --config site/cluster.yaml || true").out


def test_reset_leaves_the_machine_as_it_was(lab: Lab, before: dict[str, str]) -> None:
    with Lab.connected(lab.name) as again:
        machine = again["worker-2"]
        machine.run("kubeboot", "reset", "--yes")
        assert sysctl(machine, KEEPALIVE) == IN_SMALL["keepalive"]
        # Whatever else is in /run went with the reboot.
        assert [line for line in difference(before, snapshot(machine)) if "- files: /run/" not in line] == []


def test_a_machine_that_joins_by_itself_only_claims_its_pool(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "delete", "node", "worker-2", "--ignore-not-found")
    command = cp.run("kubeboot", "token", "create", "--print-join-command").out.split()
    with Lab.connected(lab.name) as again:
        said = again["worker-2"].run(*command, "--pool", "storage").err
        assert AGENT_FILE in said and STORAGE_LABEL in said
        require_pool(cp, again["worker-2"], IN_STORAGE | {"labels": set(), "file": "original\n"})
