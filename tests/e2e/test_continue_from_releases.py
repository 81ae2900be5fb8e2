"""An operator updates kubeboot from each earlier release, beside the files that its `up` has saved.

The files and the fields of the JSON output keep working, and nothing restarts. The control plane is then
lost, and returns from the release's backup, which has a passphrase. Each class at the end has its own lab.
"""

from __future__ import annotations

import contextlib
import dataclasses
import fnmatch
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from lablib import machine_state

from kubeboot.engine import journal
from kubeboot.migrations.formats import CURRENT
from tests.e2e.support import (
    addons,
    applications,
    bare,
    earlier,
    gateway,
    json_fields,
    ready_pods,
    restoring,
    worker_rights,
    workstation,
)
from tests.e2e.support.addon_uses import closes_stores
from tests.e2e.support.earlier import cluster_id, processes
from tests.e2e.support.harness import (
    TOP,
    Done,
    Lab,
    Machine,
    await_health,
    difference,
    eventually,
    repeatedly,
    snapshot,
)
from tests.e2e.support.kube import KUBECTL, apply, cordoned, get, items, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import answers, container, count_reboots, start_after_reboots

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

SAVED = "--config cluster.yaml"
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
REPORTS = {
    "version": (),
    "status --kubeconfig kubeconfig": ("context",),
    f"status {SAVED}": ("madeByKubeadm",),
    f"doctor {SAVED}": (),
    f"plan {SAVED}": (),
    f"token list {SAVED}": (),
    f"addon list {SAVED}": (),
    f"access list {SAVED}": ("access",),
    "backup show earlier.backup": ("createdAt", "kubebootVersion", "snapshot", "nodes", "inventory", "files"),
}
"""The commands whose JSON fields are compared, and the fields that must also keep their values."""
DEFAULTS = (
    "/etc/kubernetes/manifests/kube-apiserver.yaml",
    "/etc/systemd/system/containerd.service",
    "/etc/containerd/config.toml",
    "/var/lib/kubelet/config.yaml",
)
"""Files of a control plane that would change if it got the defaults of a new cluster."""
SINCE_14 = (
    "/etc/kubernetes/kubeboot-config.yaml",
    "/etc/cni/net.d/10-flannel.conflist",
    "*/kubeboot/approver-*",
    "*/kubeboot-approver.service",
    "*/kubeboot/etcd-data",
    "*/kubeboot/etcd-snapshot",
    "*/kubeboot/restore-packet-rules",
    "*/kubeboot-packet-rules.service",
)
"""The files that have changed since version 1.4."""
SINCE_13 = (
    *SINCE_14,
    "*/kubeboot/etcd-defrag",
    "*/kubeboot/renew-certificates",
    "*/kubeboot/restrict-ports",
    "*/kubeboot-ports.service",
)
"""The files that have changed since version 1.3."""
PROTECTED_SHOP = """\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  podSelector: {}
  ingress: [{ports: [{port: 8080}]}]
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: ingress, namespace: shop}
spec:
  secretName: ingress
  dnsNames: [ingress.example.com]
  issuerRef: {kind: ClusterIssuer, name: cluster}
"""


@dataclasses.dataclass(frozen=True)
class Release:
    """An earlier release, and what CHANGELOG.md says about its clusters."""

    version: str
    commit: str
    saves_id: bool
    rewritten: tuple[str, ...]
    """Patterns for the files below /etc and /usr/local that the first `up` may add, change or remove."""


@dataclasses.dataclass(frozen=True)
class Version:
    """The kubeboot of one source tree, which an ordinary user runs in the home directory."""

    tree: Path
    home: Path

    def start(self, line: str) -> subprocess.Popen[str]:
        argv = ("unshare", "--map-user=nobody", sys.executable, "-m", "kubeboot", *shlex.split(line))
        env = {
            "PATH": os.defpath,
            "HOME": str(self.home),
            "PYTHONPATH": earlier.python_path(self.tree),
            "KUBEBOOT_TIMEOUT_SCALE": os.environ.get("KUBEBOOT_TIMEOUT_SCALE", "1"),
            **restoring.PASSPHRASE,
        }
        pipe = subprocess.PIPE
        return subprocess.Popen(argv, cwd=self.home, env=env, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def run(self, line: str, codes: tuple[int, ...] = (0,)) -> Done:
        with self.start(line) as process:
            try:
                out, err = process.communicate("")
            finally:
                process.kill()
        assert process.returncode in codes, f"{line}: {process.returncode}\n{out[-5000:]}\n{err}"
        return Done(process.returncode, out, err)

    def kill_after(self, line: str, step: str) -> None:
        """Run a command, and kill it once it has finished this step."""
        with self.start(f"{line} -v") as process:
            try:
                workstation.await_step(process, step)
            finally:
                process.kill()

    def report(self, line: str) -> str:
        """Return the JSON output. The errors that doctor finds include a full disk of the test host."""
        codes = {"doctor": (0, 1), "plan": (0, 10)}.get(line.split()[0], (0,))
        return self.run(f"{line} -o json", codes).out

    def await_healthy_status(self) -> None:
        eventually("a healthy status", 120, lambda: self.run(f"status {SAVED}", (0, 1)).code == 0, every=3)


@pytest.fixture(scope="class")
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with Lab.up(request, **request.node.get_closest_marker("machines").kwargs) as lab:
        yield lab


@pytest.fixture(scope="class")
def cp(lab: Lab) -> Machine:
    return lab["cp-1"]


@pytest.fixture(scope="class")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("workstation")


@pytest.fixture(scope="class")
def old(request: pytest.FixtureRequest, place: Path) -> Version:
    return Version(earlier.source(request.cls.release.commit), place)


@pytest.fixture(scope="class")
def new(place: Path) -> Version:
    return Version(TOP, place)


@pytest.fixture(scope="class")
def printed() -> dict[str, str]:
    """Return the output of commands in the release's cluster, which the first stage fills in."""
    return {}


@pytest.fixture(scope="class")
def places(lab: Lab, cp: Machine) -> list[str]:
    """Return where the gateway listens: on MetalLB's first address, and on each Node's own."""
    return [addons.free_addresses(cp).partition("-")[0], *(machine.address for machine in lab.machines)]


def first_command(lab: Lab) -> str:
    plane, worker = (f"vagrant@{lab[name].address}" for name in ("cp-1", "worker-1"))
    key = workstation.variables(lab)["cp-1"]["ansible_ssh_private_key_file"]
    bundle = machine_state.directory(lab.name) / "share" / machine_state.BUNDLE
    files = shlex.join(("--ssh-key", key, "--bundle", str(bundle)))
    return f"up --control-plane {plane} --worker {worker} {files} --accept-new-host-keys"


def saved(place: Path) -> dict[str, object]:
    return dict(yaml.safe_load((place / "cluster.yaml").read_text()))


def defaults(cp: Machine) -> str:
    """Return the files in DEFAULTS, and the checksum of the ServiceAccount key."""
    return cp.run("cat", *DEFAULTS).out + cp.run("sha256sum", "/etc/kubernetes/pki/sa.key").out


def files(lab: Lab) -> dict[str, str]:
    """Return the checksums of each machine's configuration and programs."""
    return {machine.name: snapshot(machine)["contents"] for machine in lab.machines}


def check_kubeconfigs(place: Path) -> None:
    for name in ("kubeconfig", "alice.conf"):
        argv = (bare.binary("kubectl"), "--kubeconfig", place / name, "get", "pod", "web-worker-1")
        subprocess.run(argv, env={"HOME": str(place)}, check=True)


def unprotected(version: Version) -> set[str]:
    """Return doctor's findings about missing protections."""
    return set(re.findall(r"Unprotected-[\w-]+", version.report(f"doctor {SAVED}")))


def formats(lab: Lab) -> dict[str, int]:
    """Return the format of each machine's journal, and that of the `cluster`."""
    found = {}
    for machine in lab.machines:
        entries = map(json.loads, machine.run("cat", journal.PATH).out.splitlines())
        found[machine.name] = max(entry.get("format", 1) for entry in entries)
    settings = kubectl(lab["cp-1"], "get", "configmap", "kubeboot-config", "-n", "kube-system", "-o", "json")
    annotations = json.loads(settings)["metadata"]["annotations"]
    return found | {"cluster": int(annotations.get("kubeboot.io/format", 1))}


def steps(output: str, state: str) -> list[dict[str, str]]:
    """Return the events in JSON output of the steps with this state."""
    events = map(json.loads, output.splitlines())
    return [each for each in events if each["kind"] == "StepEvent" and each["state"] == state]


def migrations(output: str) -> list[str]:
    """Return the migration steps that the JSON output of `plan` announces."""
    return sorted(each["step"] for each in steps(output, "drift") if each["step"].startswith("migrate/"))


def containers(cp: Machine) -> set[str]:
    """Return the IDs of the containers of all pods."""
    statuses = (pod["status"].get("containerStatuses", ()) for pod in items(cp, "pods", "--all-namespaces"))
    return {each.get("containerID", "") for own in statuses for each in own}


def has_restarted_its_pods(lab: Lab, cp: Machine) -> bool:
    """Return whether the Node's pods are ready after a reboot. At first, the API has the old statuses."""
    inspect = ("docker", "inspect", "--format={{.State.StartedAt}}", container(lab, cp))
    booted = subprocess.check_output(inspect, text=True).partition(".")[0]
    line = ("get", "pods", "--all-namespaces", f"--field-selector=spec.nodeName={cp.name}", "-o", "json")
    listed = cp.run(*KUBECTL, *line, check=False)
    pods = json.loads(listed.out)["items"] if listed.code == 0 else ()
    statuses = [each for pod in pods for each in pod["status"].get("containerStatuses", ())]
    starts = [each["state"].get("running", {}).get("startedAt", "") for each in statuses]
    return bool(statuses) and all(each["ready"] for each in statuses) and min(starts) >= booted


class Stages:
    """The stages that all releases share."""

    release: Release

    def test_the_release_creates_a_cluster_and_a_backup(
        self, lab: Lab, cp: Machine, place: Path, old: Version, printed: dict[str, str]
    ) -> None:
        assert old.run("--version").out == f"kubeboot {self.release.version}\n"
        printed["up"] = old.report(first_command(lab))
        assert ("clusterID" in saved(place)) == self.release.saves_id
        restoring.add_workloads(cp, "worker-1")
        (place / "alice.conf").write_text(old.run(f"access issue alice --role view {SAVED}").out)
        old.run(f"token create {SAVED}")
        old.run(f"backup create earlier.backup {SAVED}")
        earlier.await_dns_on(cp, "worker-1")
        old.await_healthy_status()
        printed.update({line: old.report(line) for line in REPORTS}, defaults=defaults(cp))

    @pytest.mark.parametrize("line", REPORTS)
    def test_the_json_output_keeps_its_fields(self, new: Version, printed: dict[str, str], line: str) -> None:
        output = new.report(line)
        assert json_fields.broken(printed[line], output) == []
        before, after = json_fields.result(printed[line]), json_fields.result(output)
        for name in ("apiVersion", *REPORTS[line]):
            assert after[name] == before[name], name

    def test_up_changes_only_what_is_announced_and_restarts_nothing(
        self, lab: Lab, cp: Machine, place: Path, new: Version
    ) -> None:
        expected, running, before = {**saved(place), "clusterID": cluster_id(cp)}, processes(lab), files(lab)
        print(new.run("plan", (10,)).out)
        new.run(f"up {SAVED}")
        new.run("plan")
        assert set(formats(lab).values()) == {CURRENT}
        assert saved(place) == expected
        assert processes(lab) == running
        changed = {line.split()[-1] for line in difference(before, files(lab))}
        announced = {path for each in self.release.rewritten for path in fnmatch.filter(changed, each)}
        assert changed == announced
        check_kubeconfigs(place)

    def test_the_first_command_changes_nothing(self, lab: Lab, new: Version, printed: dict[str, str]) -> None:
        output = new.report(first_command(lab))
        assert json_fields.broken(printed["up"], output) == []
        before, after = json_fields.result(printed["up"]), json_fields.result(output)
        assert (after["clusterFile"], after["kubeconfig"]) == (before["clusterFile"], before["kubeconfig"])
        assert steps(output, "changed") == []
        assert [host["state"] for host in after["hosts"]] == ["ok", "ok"], output

    def test_the_earlier_backup_restores_a_lost_control_plane(
        self, lab: Lab, cp: Machine, place: Path, new: Version
    ) -> None:
        worker, was = lab["worker-1"], cluster_id(cp)
        server = restoring.web_servers(worker)
        cp.run("kubeboot", "reset", "--yes")
        new.run(f"restore earlier.backup {SAVED}")
        restoring.check_cluster(cp, "cp-1", "worker-1")
        assert restoring.web_servers(worker) == server
        assert cluster_id(cp) == cluster_id(worker) != was == saved(place)["clusterID"]
        check_kubeconfigs(place)

    def test_the_saved_files_manage_the_restored_cluster(self, lab: Lab, new: Version) -> None:
        new.run("up")
        new.run("plan")
        assert set(formats(lab).values()) == {CURRENT}
        await_health(*lab.machines)
        new.run("verify --kubeconfig kubeconfig")


class TestFrom11(Stages):
    release = Release("1.1.0", "a4b2c445", saves_id=False, rewritten=("*",))


class TestFrom12(Stages):
    release = Release(
        "1.2.0",
        "ef076053",
        saves_id=True,
        rewritten=(
            "*/kubeboot/backends",
            "*/kubeboot/restore-packet-rules",
            "*/kubeboot-packet-rules.service",
            *SINCE_13,
        ),
    )

    def test_the_restored_control_plane_keeps_its_defaults(
        self, cp: Machine, printed: dict[str, str]
    ) -> None:
        assert defaults(cp) == printed["defaults"]

    def test_a_file_with_cluster_state_creates_its_cluster_again(
        self, lab: Lab, cp: Machine, place: Path, old: Version, new: Version
    ) -> None:
        new.run(f"down {SAVED} --yes")
        for name in ("cluster.yaml", "kubeconfig"):
            (place / name).unlink()
        old.run(first_command(lab))
        old.run(f"down {SAVED} --yes")
        expected = saved(place)
        assert expected.pop("clusterState") == "removed"
        shutil.copy(place / "cluster.yaml", place / "committed.yaml")
        new.run(f"up {SAVED}")
        assert saved(place) == expected
        assert cluster_id(cp) == cluster_id(lab["worker-1"]) != expected["clusterID"]
        new.await_healthy_status()
        new.run("status --kubeconfig kubeconfig")
        new.run("plan --config committed.yaml")


class TestFrom13(Stages):
    release = Release("1.3.0", "1d7d243a", saves_id=True, rewritten=SINCE_13)

    def test_the_passphrase_opens_the_earlier_backup_with_a_warning(self, new: Version) -> None:
        assert "its passphrase does not prove who wrote it" in new.run("backup verify earlier.backup").err


class TestFrom14(Stages):
    """The release also leaves an `os reboot` unfinished. It omits the worker, whose pod must never restart.

    pytest runs the methods of a class after the inherited ones, so the later stages are named again.
    """

    release = Release("1.4.0", "b3a536a4", saves_id=True, rewritten=SINCE_14)
    reboot = f"os reboot {SAVED} --limit cp-1 --yes"

    def test_the_release_is_killed_while_the_control_plane_reboots(
        self, lab: Lab, cp: Machine, old: Version, printed: dict[str, str]
    ) -> None:
        start_after_reboots(lab)
        printed["web"] = restoring.web_servers(lab["worker-1"])
        old.kill_after(self.reboot, "Reboot cp-1")
        eventually("the reboot", 180, lambda: count_reboots(lab, "cp-1", "worker-1") == [1, 0])
        eventually("SSH", 120, lambda: answers(cp))
        eventually("pods in the new boot", 180, lambda: has_restarted_its_pods(lab, cp), every=2)
        old.await_healthy_status()
        assert cordoned(cp) == ["node/cp-1"]

    def test_plan_shows_the_migration(self, lab: Lab, new: Version) -> None:
        planned = migrations(new.run("plan -o json", (10,)).out)
        assert planned == ["migrate/cluster-format", "migrate/machine-format", "migrate/machine-format"]
        assert set(formats(lab).values()) == {1}

    def test_up_changes_only_what_is_announced_and_restarts_nothing(
        self, lab: Lab, cp: Machine, place: Path, new: Version
    ) -> None:
        running = containers(cp)
        super().test_up_changes_only_what_is_announced_and_restarts_nothing(lab, cp, place, new)
        assert containers(cp) == running
        assert cordoned(cp) == ["node/cp-1"]

    test_the_first_command_changes_nothing = Stages.test_the_first_command_changes_nothing

    def test_the_same_command_finishes_the_reboot(
        self, lab: Lab, cp: Machine, new: Version, printed: dict[str, str]
    ) -> None:
        assert "has already rebooted cp-1" in new.run(self.reboot).err
        assert count_reboots(lab, "cp-1", "worker-1") == [1, 0]
        assert cordoned(cp) == []
        assert restoring.web_servers(lab["worker-1"]) == printed["web"]

    test_the_earlier_backup_restores_a_lost_control_plane = (
        Stages.test_the_earlier_backup_restores_a_lost_control_plane
    )
    test_the_saved_files_manage_the_restored_cluster = Stages.test_the_saved_files_manage_the_restored_cluster

    def test_the_release_can_still_join_a_worker(self, lab: Lab, cp: Machine, new: Version) -> None:
        worker = lab["worker-1"]
        kubectl(cp, "delete", "pod", "web-worker-1")
        worker.run("kubeboot", "reset", "--yes")
        kubectl(cp, "delete", "node", "worker-1", "--ignore-not-found")
        earlier.install(worker, self.release.commit, "")
        bundle = f"{machine_state.SHARE}/{machine_state.BUNDLE}"
        worker.run(*earlier.KUBEBOOT, *join_command(cp)[1:], "--bundle", bundle, *earlier.PATIENT)
        kubectl(cp, "wait", "--for=condition=Ready", "node/worker-1", "--timeout=120s")
        assert formats(lab) == {"cp-1": CURRENT, "worker-1": 1, "cluster": CURRENT}

    def test_up_migrates_that_worker(self, lab: Lab, new: Version) -> None:
        assert migrations(new.run("plan -o json", (10,)).out) == ["migrate/machine-format"]
        new.run("up")
        new.run("plan")
        assert set(formats(lab).values()) == {CURRENT}
        await_health(*lab.machines)


class TestFrom13Reboot:
    """The operator updates kubeboot while an `os reboot` of 1.3 is unfinished."""

    release = TestFrom13.release
    web = applications.Application("web", pod={"tolerations": [{"key": CONTROL_PLANE, "operator": "Exists"}]})
    reboot = f"os reboot {SAVED} --yes"

    def test_the_release_is_killed_while_the_worker_reboots(
        self, lab: Lab, cp: Machine, old: Version
    ) -> None:
        start_after_reboots(lab)
        old.run(first_command(lab))
        earlier.await_dns_on(cp, "worker-1")
        applications.deploy(cp, [self.web], "cp-1", "worker-1")
        old.await_healthy_status()
        old.kill_after(self.reboot, "Reboot worker-1")
        eventually("the worker's reboot", 180, lambda: count_reboots(lab, "cp-1", "worker-1") == [0, 1])
        assert cordoned(cp) == ["node/worker-1"]

    def test_the_same_command_reboots_only_the_other_machine(
        self, lab: Lab, cp: Machine, new: Version
    ) -> None:
        assert "has already rebooted worker-1" in new.run(self.reboot).err
        assert count_reboots(lab, "cp-1", "worker-1") == [1, 1]
        assert cordoned(cp) == []
        assert ready_pods.count(applications.pods(cp, self.web)) == {"web": 2}

    def test_the_saved_files_manage_the_cluster(self, lab: Lab, new: Version) -> None:
        new.run("up")
        new.run("plan")
        await_health(*lab.machines)


@pytest.mark.machines(workers=1, addons=True)
class Shop:
    """A release's cluster with all addons and an application, whose requests an update must not fail."""

    release: Release
    host = "ingress.example.com"
    other_addons = ("cert-manager", "local-path", "metrics-server", "victoria-metrics", "victoria-logs")

    def test_the_release_serves_a_page(self, lab: Lab, cp: Machine, old: Version, places: list[str]) -> None:
        assert old.run("--version").out == f"kubeboot {self.release.version}\n"
        old.run(first_command(lab))
        enabled: dict[str, object] = {name: {} for name in self.other_addons}
        enabled |= {"metallb": {"addresses": [addons.free_addresses(cp)]}, "gateway": {"nodeAddresses": True}}
        (old.home / "cluster.yaml").write_text(yaml.safe_dump({**saved(old.home), "addons": enabled}))
        old.run(f"up {SAVED}")
        apply(cp, gateway.SHOP.replace("replicas: 3", "replicas: 2"))
        for place in places:
            gateway.await_greeting(place, self.host)

    @contextlib.contextmanager
    def losing_no_request(self, places: list[str]) -> Iterator[None]:
        responses = list[str]()

        def ask() -> None:
            responses.extend(f"{place}: {gateway.answers(place, self.host)}" for place in places)

        with repeatedly(ask, 0.05):
            yield
        print(f"{len(responses)} requests during the update")
        assert responses
        assert [each for each in responses if not each.endswith(": 200 greeted")] == []


class TestFrom13Protections(Shop):
    """In a cluster of 1.3, a worker's tokens have power over the cluster. One `up` takes it away."""

    release = TestFrom13.release

    def test_doctor_reports_what_a_worker_can_do(self, lab: Lab, cp: Machine, new: Version) -> None:
        assert worker_rights.granted(cp, lab["worker-1"]) >= {
            ("kube-flannel/flannel", "the control plane's label"),
            ("kube-flannel/flannel", "another Node"),
            ("projectcontour/contour", "all Secrets"),
        }
        new.await_healthy_status()
        assert {"Unprotected-flannel", "Unprotected-gateway"} <= unprotected(new)

    def test_up_loses_no_request_and_ends_the_old_tokens(
        self, lab: Lab, cp: Machine, new: Version, places: list[str]
    ) -> None:
        worker = lab["worker-1"]
        contour = worker_rights.logins(cp, worker)["projectcontour/contour"]
        with self.losing_no_request(places):
            new.run(f"up {SAVED}")
            eventually("the token to end", 180, lambda: not worker_rights.is_valid(cp, worker, contour))

    def test_the_api_refuses_everything_that_a_worker_can_obtain(
        self, lab: Lab, cp: Machine, new: Version
    ) -> None:
        assert worker_rights.granted(cp, lab["worker-1"]) == set()
        assert unprotected(new) == set()

    def test_the_cluster_still_works(self, cp: Machine, new: Version, places: list[str]) -> None:
        new.run("plan")
        new.run(f"verify {SAVED}")
        addons.await_scrapes(cp, 2)
        for place in places:
            assert gateway.answers(place, self.host) == "200 greeted"


class TestFrom14Protections(Shop):
    """A cluster of 1.4 trusts its editors, its issuer's users and its local users. One `up` ends that."""

    release = TestFrom14.release

    def test_the_shop_gets_a_policy_a_certificate_and_an_editor(self, cp: Machine, old: Version) -> None:
        apply(cp, PROTECTED_SHOP)
        kubectl(cp, "wait", "--for=condition=Ready", "-n", "shop", "certificate/ingress", "--timeout=60s")
        old.run(f"access issue erin --role edit --namespace shop {SAVED}")

    def test_up_loses_no_request(self, new: Version, places: list[str]) -> None:
        with self.losing_no_request(places):
            new.run(f"up {SAVED}")
            new.run("plan")

    def test_the_cluster_is_protected(self, lab: Lab, cp: Machine, new: Version) -> None:
        assert unprotected(new) == set()
        labels = get(cp, "namespace", "shop")["metadata"]["labels"]
        assert labels["pod-security.kubernetes.io/enforce"] == "baseline"
        assert "ingress.example.com" in new.run(f"addon show cert-manager {SAVED}").out
        volumes = ("stat", "--format=%a", "/opt/local-path-provisioner")
        assert {each.run(*volumes, check=False).out for each in lab.machines} - {""} == {"700\n"}
        closes_stores(cp, lab["worker-1"])
