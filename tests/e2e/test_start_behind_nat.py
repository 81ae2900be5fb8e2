"""A new user turns three public addresses into a cluster with one command, and uses it from the workstation.

The machines are behind 1:1 NAT. The user is not root, and has the wheel but neither Ansible nor the checkout.
"""

from __future__ import annotations

import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.support import nat, own_addon
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.new_user import User
from tests.fakes.example_addon import write_files

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2)]
FROM_HOME = "--ssh-key ~/key --bundle ~/bundle"
DISAGREEMENTS = (
    "kubeboot down --yes --config cluster.yaml",
    "kubeboot exec --config cluster.yaml --sudo -- true",
    "kubeboot down --yes --config staging/cluster.yaml --from first --accept-new-host-keys",
    "KUBEBOOT_FROM=first KUBEBOOT_CONFIG=staging/cluster.yaml kubeboot down --yes",
    "KUBEBOOT_FROM=first kubeboot up --yes --config settings.yaml",
    "KUBECONFIG=prod/kubeconfig kubeboot access issue eve --role cluster-admin --config settings.yaml",
    "kubeboot token create --kubeconfig prod/kubeconfig --config hosts.yaml",
    "kubeboot up --config staging/cluster.yaml --config prod/cluster.yaml",
    "cd prod && KUBECONFIG=../staging/kubeconfig kubeboot os reboot --yes",
)
"""Commands that reach `prod`, although they also name `staging` or the removed first cluster."""
OPEN_PAGE = """
rm -f address && mkfifo address
kubeboot open hello --no-browser >address &
trap "kill $!" EXIT
exec <address && read -r url && curl -fsSL --max-time 30 --cookie-jar cookies "$url"
"""


@pytest.fixture(scope="module")
def user(lab: Lab) -> Iterator[User]:
    with tempfile.TemporaryDirectory() as home, nat.workstation(lab) as namespace:
        yield User(Path(home), namespace)


def up(lab: Lab) -> str:
    return (
        f"kubeboot up --control-plane first --worker vagrant@{nat.public(lab['worker-1'])} "
        f"--worker vagrant@{nat.public(lab['worker-2'])}:22 --ssh-key key --bundle bundle "
        "--accept-new-host-keys"
    )


def test_the_user_has_only_the_wheel_and_a_key(lab: Lab, cp: Machine, user: User, place: Path) -> None:
    user.equip(lab, place)
    user.run(f"printf 'Host first\\n  HostName {nat.public(cp)}\\n  User vagrant\\n' >.ssh/config")
    user.run("python -c 'import ansible'", 1)
    for address, code in ((nat.public(cp), 0), (cp.address, 1)):
        user.run(f"python -c \"import socket; socket.create_connection(('{address}', 22), 2)\"", code)


def test_mistakes_are_reported_before_any_change(lab: Lab, cp: Machine, user: User) -> None:
    assert nat.UNUSED in user.run(f"{up(lab)} --worker vagrant@{nat.UNUSED}", 5).err
    assert "is given twice" in user.run(f"{up(lab)} --worker first", 4).err
    assert "are the same machine, cp-1" in user.run(f"{up(lab)} --worker vagrant@{nat.public(cp)}", 4).err
    lab["worker-2"].run("hostname", "worker-1")
    assert "have the same host name, worker-1" in user.run(up(lab), 4).err
    lab["worker-2"].run("hostname", "worker-2")
    assert not (user.home / "cluster.yaml").exists()
    for machine in lab.machines:
        machine.run("test", "!", "-e", "/var/lib/kubeboot")


def test_one_command_creates_the_cluster(lab: Lab, user: User) -> None:
    (user.exports,) = re.findall(r"export .*", user.run(up(lab)).err)


def test_kubectl_lists_the_nodes_at_their_own_addresses(lab: Lab, user: User) -> None:
    user.run("kubectl wait --for=condition=Ready nodes --all")
    nodes = json.loads(user.run("kubectl get nodes -o json").out)["items"]
    found = {node["metadata"]["name"]: node["status"]["addresses"][0]["address"] for node in nodes}
    assert found == {machine.name: machine.address for machine in lab.machines}
    user.run("unset KUBECONFIG; kubeboot kubeconfig --merge --config cluster.yaml && kubectl get nodes")


def test_a_personal_kubeconfig_works_from_the_workstation(user: User) -> None:
    for cluster in ("", "--config cluster.yaml"):
        user.run(f"kubeboot access issue alice --role view {cluster} > alice.conf")
        user.run("kubectl --kubeconfig alice.conf get pods -A")
        user.run(f"kubeboot access revoke alice {cluster}")
        assert "Forbidden" in user.run("kubectl --kubeconfig alice.conf get pods -A", 1).err


def test_the_same_command_changes_nothing(lab: Lab, user: User) -> None:
    before = user.run("sha256sum cluster.yaml kubeconfig*").out
    result = json.loads(user.run(f"{up(lab)} -o json").out.splitlines()[-1])
    assert [host["state"] for host in result["hosts"]] == ["ok"] * 3
    assert user.run("sha256sum cluster.yaml kubeconfig*").out == before


def test_status_and_doctor_work_from_the_workstation(lab: Lab, user: User) -> None:
    eventually("a healthy status", 120, lambda: user.run("kubeboot status", None).code == 0, every=3)
    names, status = sorted(machine.name for machine in lab.machines), user.run("cd / && kubeboot status")
    assert "using the context" in status.err and all(name in status.out for name in names)
    user.run("unset KUBECONFIG; kubeboot status --config cluster.yaml")
    for arguments, examined in (("", names), ("--config ~/cluster.yaml --limit worker-1", ["worker-1"])):
        report = json.loads(user.run(f"cd / && kubeboot doctor -o json {arguments}", None).out)
        assert sorted(report["machines"]) == examined
        for finding in report["findings"]:
            assert not finding["name"].startswith(("NotExamined", "Drift")), finding
            # Disk errors depend on the test host.
            assert finding["level"] != "error" or finding["name"].startswith("Disk"), finding


def test_support_tokens_and_addons_work_from_the_workstation(lab: Lab, cp: Machine, user: User) -> None:
    files = user.run("kubeboot support -o support.tar.gz && tar tf support.tar.gz").out.split()
    for machine in lab.machines:
        assert f"kubeboot-support-cluster/{machine.name}/units/kubelet.service.log" in files
    join = user.run("kubeboot token create --print-join-command").out
    assert cp.address in join and nat.public(cp) not in join
    assert join.partition("--token ")[2][:6] in user.run("kubeboot token list --config cluster.yaml").out
    user.run("kubeboot addon list && kubeboot addon enable local-path --dry-run")


def test_an_addon_is_enabled_opened_and_disabled(lab: Lab, user: User, place: Path) -> None:
    own_addon.give_image(lab, place)
    templates = write_files(user.home / "own")
    with (templates / "hello/addon.yaml").open("a", encoding="utf-8") as description:
        description.write(f"page: {own_addon.PAGE}\n")
    user.run(f"kubeboot addon enable hello --templates {templates} --set greeting=welcome")
    assert "welcome" in user.run(OPEN_PAGE).out
    user.run("kubeboot addon disable hello --yes")
    assert not user.run("kubectl get deployments -n hello -o name").out


def test_down_needs_the_saved_file(lab: Lab, user: User) -> None:
    user.run("kubeboot down --yes", 2)
    user.run("kubeboot down --yes --config cluster.yaml")
    for machine in lab.machines:
        machine.run("test", "!", "-e", "/etc/kubernetes/kubelet.conf")
    assert "was removed" in user.run("kubeboot status", 1).out


def test_two_clusters_are_created_on_the_same_machines(lab: Lab, user: User) -> None:
    user.exports = ""
    for directory, machines, nodes in (
        ("prod", f"first --worker vagrant@{nat.public(lab['worker-1'])}", ["node/cp-1", "node/worker-1"]),
        ("staging", f"vagrant@{nat.public(lab['worker-2'])}", ["node/worker-2"]),
    ):
        user.run(f"mkdir {directory} && cd {directory} && kubeboot up --control-plane {machines} {FROM_HOME}")
        assert user.run(f"KUBECONFIG={directory}/kubeconfig kubectl get nodes -o name").out.split() == nodes
        assert "./cluster.yaml" in user.run(f"cd {directory} && kubeboot plan").err


def test_no_mix_of_their_files_and_variables_changes_the_wrong_one(lab: Lab, user: User) -> None:
    secrets = "KUBECONFIG=prod/kubeconfig kubectl get secrets -A -o name"
    before = user.run(f"echo '  IdentityFile ~/key' >>.ssh/config; {secrets}").out
    user.run("sed '/^hosts:/,$d' staging/cluster.yaml >settings.yaml")
    user.run("sed /^clusterID/d staging/cluster.yaml >hosts.yaml")
    for line in DISAGREEMENTS:
        assert "KB_OTHER_CLUSTER" in user.run(line, 7).err
    user.exports = "export KUBEBOOT_FROM=first KUBECONFIG=prod/kubeconfig KUBEBOOT_CONTEXT=kubernetes"
    token = user.run("kubeboot token create --config staging/cluster.yaml").out
    assert token[:6] in user.run("kubeboot token list --kubeconfig staging/kubeconfig").out
    user.run("kubeboot down --yes --config staging/cluster.yaml")
    lab["worker-2"].run("test", "!", "-e", "/etc/kubernetes/kubelet.conf")
    assert user.run(secrets).out == before
    user.run("cd prod && env -u KUBEBOOT_FROM kubeboot plan")
