"""Adopt an HA kubeadm cluster, roll the adoption back, and adopt it again with repeated kills.

The cluster has three control planes behind nginx, and two workers. These tests run in order on the same
machines.
"""

from __future__ import annotations

import itertools
import json
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.support import adoption, kubeadm_cluster, kubernetes_specs
from tests.e2e.support.adoption import Event, edit, without_failed_requests
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill, members, repeatedly
from tests.e2e.support.kube import ADMIN, kubectl
from tests.e2e.support.on_machine import NAMES
from tests.e2e.support.traffic import delete_written, using
from tests.e2e.support.upgrading import OLD
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=2, balancers=1),
]

API_SERVER, SCHEDULER, ETCD = (
    f"/etc/kubernetes/manifests/{name}.yaml" for name in ("kube-apiserver", "kube-scheduler", "etcd")
)
NGINX = """load_module /opt/ngx_stream_module.so;
error_log stderr;
events {}
stream {
  upstream api { %s }
  server { listen 6443; proxy_pass api; proxy_connect_timeout 1s; }
}
"""
MEMORY = "resources: {requests: {memory: 99Mi}}"
DECIDED = {
    "apiServer": {"extraArgs": [{"name": "event-ttl", "value": "2h"}]},
    "patches": {
        "inline": [
            {
                "target": "kube-scheduler",
                "patch": f"spec: {{containers: [{{name: kube-scheduler, {MEMORY}}}]}}",
            }
        ]
    },
}
VERSIONS = "jsonpath={range .items[*]}{.kind}/{.metadata.name} {.metadata.resourceVersion}{'\\n'}{end}"
KINDS = "configmaps,secrets,services,serviceaccounts,clusterroles,clusterrolebindings,roles,rolebindings"
HAPROXY = "https://127.0.0.1:8443"
GAP = 3.5
"""Maximum seconds between two successful writes through a worker's haproxy."""
RANDOM_KILLS = 10


@pytest.fixture(scope="module")
def hosts(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the cluster and return its inventory."""
    make_cluster(lab)
    return adoption.without(lab, tmp_path_factory.mktemp("inventory"), "lb-1")


@pytest.fixture(scope="module")
def decided(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Return the options that resolve the differences between the control planes."""
    return ("--config", adoption.write_config(tmp_path_factory.mktemp("config") / "cluster.yaml", **DECIDED))


def make_cluster(lab: Lab) -> None:
    """Create a kubeadm cluster whose control planes differ.

    All API servers have an extra flag and an environment variable. One API server has a second extra flag,
    and one scheduler has a memory request.
    """
    balancer, files = lab["lb-1"], kubeadm_cluster.debian_files("nginx", "libnginx-mod-stream")
    for path in ("usr/sbin/nginx", "usr/lib/nginx/modules/ngx_stream_module.so"):
        place = f"/opt/{path.rpartition('/')[2]}"
        balancer.run("install", "/dev/stdin", place, stdin=(files / path).read_bytes())
    servers = " ".join(f"server {lab[name].address}:6443 fail_timeout=2s;" for name in NAMES)
    balancer.run("tee", "/opt/nginx.conf", stdin=(NGINX % servers).encode())
    balancer.run("systemd-run", "/opt/nginx", "-c", "/opt/nginx.conf", "-g", "daemon off;")
    api_server = {
        "extraArgs": [{"name": "request-timeout", "value": "70s"}],
        "extraEnvs": [{"name": "GOGC", "value": "120"}],
    }
    endpoint = f"{balancer.address}:6443"
    kubeadm_cluster.make(lab, OLD, settings={"controlPlaneEndpoint": endpoint, "apiServer": api_server})
    adoption.deploy(lab["cp-1"])
    lab["worker-2"].run("tee", ADMIN, stdin=lab["cp-1"].run("cat", ADMIN).out.encode())
    edit(lab["cp-3"], SCHEDULER, "cpu: 100m", "cpu: 100m\n        memory: 99Mi")
    edit(lab["cp-2"], API_SERVER, "    - kube-apiserver\n", "    - kube-apiserver\n    - --event-ttl=2h\n")
    eventually("its new flag", 180, lambda: lab["cp-2"].run("pgrep", "-f", "[e]vent-ttl", check=False).out)
    wait_for_api_servers(lab, 180)


def wait_for_api_servers(lab: Lab, seconds: float) -> None:
    def is_ready(machine: Machine) -> bool:
        return machine.run("curl", "-skm5", "https://127.0.0.1:6443/readyz", check=False).out == "ok"

    eventually("all API servers", seconds, lambda: all(is_ready(lab[name]) for name in NAMES))
    kubectl(lab["cp-1"], "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=180s")


def objects(cp: Machine) -> set[str]:
    return set(kubectl(cp, "get", KINDS, "-A", "-o", VERSIONS).splitlines())


def test_a_dry_run_reports_the_differences_and_changes_nothing(
    lab: Lab, cp: Machine, hosts: Path, decided: tuple[str, ...], tmp_path: Path
) -> None:
    before = adoption.files(lab), objects(cp)
    found = [each for each in adoption.preview(lab, inventory=hosts)["findings"] if each["level"] == "error"]
    flag, memory = sorted(each["message"] for each in found)
    assert flag.startswith("kube-apiserver --event-ttl: cp-1 lacks it, cp-2 has 2h, cp-3 lacks it")
    assert (
        memory.startswith("kube-scheduler patch: cp-1 lacks it, cp-2 lacks it, cp-3 has") and "99Mi" in memory
    )
    printed = tmp_path / "cluster.yaml"
    printed.write_text(kubeboot(lab, "adopt", "--dry-run", *decided, inventory=hosts).out)
    assert "[ERROR" not in printed.read_text()
    kubeboot(lab, "config", "validate", "--config", str(printed), inventory=None)
    assert (adoption.files(lab), objects(cp)) == before


def test_a_dead_etcd_member_blocks_the_adoption(lab: Lab, hosts: Path, decided: tuple[str, ...]) -> None:
    lab["cp-3"].run("mv", ETCD, "/root/")
    eventually("its end", 120, lambda: not lab["cp-3"].run("pgrep", "-x", "etcd", check=False).out)
    refused = kubeboot(lab, "adopt", *decided, inventory=hosts, code=3).err
    lab["cp-3"].run("mv", "/root/etcd.yaml", ETCD)
    assert "[ERROR EtcdHealth] etcd member cp-3" in refused
    assert lab["cp-1"].run("test", "-e", "/var/lib/kubeboot", check=False).code == 1
    wait_for_api_servers(lab, 300)


@contextmanager
def asking_kubelets(machine: Machine) -> Iterator[list[str]]:
    """Run `kubectl logs` and `exec` repeatedly with kubeadm's admin.conf, and yield the list of errors.

    The commands use the machine's haproxy once it is available, because nginx also forwards to API servers
    that are not ready.
    """
    failed: list[str] = []
    verbs = itertools.cycle((("logs", "deployment/web"), ("exec", "deployment/web", "--", "sleep", "0")))

    def ask() -> None:
        server = ("--server", HAPROXY) if has_haproxy(machine) else ()
        done = machine.run("kubectl", "--kubeconfig", ADMIN, *server, *next(verbs), check=False)
        failed.extend([f"{time.strftime('%H:%M:%S')} {done.err[-200:]}"] if done.code else [])

    with repeatedly(ask, 3.0):
        yield failed


def has_haproxy(machine: Machine) -> bool:
    ready = ("curl", "-sm1", "--cacert", "/etc/kubernetes/pki/ca.crt", f"{HAPROXY}/readyz")
    return machine.run(*ready, check=False).out == "ok"


@pytest.fixture(scope="module")
def adopted(lab: Lab, hosts: Path, decided: tuple[str, ...]) -> tuple[set[str], dict[str, str]]:
    """Adopt the cluster under load. Return the file checksums before, and the static pod manifests after."""
    user, before, started = lab["worker-2"], adoption.files(lab), adoption.started(lab["cp-1"])
    with without_failed_requests(user), asking_kubelets(user) as failed, ThreadPoolExecutor(1) as beside:
        running = beside.submit(kubeboot, lab, "adopt", *decided, inventory=hosts)
        eventually("haproxy", 900, lambda: running.done() or has_haproxy(user))
        with using(user, "api") as api:
            running.result()
    print(f"API: {len(api.good)} writes, longest gap {api.gap:.1f} s; logs and exec failed: {failed}")
    stored = kubectl(user, "get", "configmaps", "-l", "by=user", "-o", "name").split()
    assert {f"configmap/written-{number}" for number in api.good} <= {*stored}
    assert len(api.good) > 100 and api.gap <= GAP
    assert [each for each in failed if any(word in each for word in ("orbidden", "tls", "x509"))] == []
    assert len(failed) <= 4, "only while the kubelet of that pod starts"
    assert adoption.started(lab["cp-1"]) == started
    delete_written(user)
    return before, adoption.manifests(lab)


def test_the_cluster_is_adopted_under_load(
    lab: Lab, hosts: Path, adopted: tuple[set[str], dict[str, str]]
) -> None:
    adoption.require_nothing_left(lab, *NAMES, inventory=hosts)
    for name in NAMES:
        for setting in ("--event-ttl=2h", "--request-timeout=70s", "GOGC", "memory: 99Mi"):
            assert setting in adopted[1][name]


def test_undo_restores_the_original_kubeadm_cluster(
    lab: Lab, hosts: Path, adopted: tuple[set[str], dict[str, str]]
) -> None:
    with without_failed_requests(lab["worker-2"]):
        kubeboot(lab, "adopt", "--undo", inventory=hosts)
    assert adoption.files(lab) ^ adopted[0] == set()
    assert "kubeboot" not in kubectl(lab["cp-1"], "get", f"{KINDS},daemonsets", "-A")
    assert "kubeboot" not in kubectl(lab["cp-1"], "get", "nodes", "--show-labels")


def test_an_adoption_that_is_killed_repeatedly_gives_the_same_result(
    lab: Lab,
    hosts: Path,
    decided: tuple[str, ...],
    adopted: tuple[set[str], dict[str, str]],
    seed: int,
    tmp_path: Path,
) -> None:
    draw, stages, others = random.Random(seed), set[str](), list[str]()  # noqa: S311

    def is_time(event: Event) -> bool:
        if event["kind"] != "StepEvent" or event["state"] != "changed":
            return False
        is_first = event["stage"] not in stages
        stages.add(event["stage"])
        is_drawn = not is_first and len(others) < RANDOM_KILLS and draw.random() < 0.06
        others.extend([event["step"]] if is_drawn else [])
        return is_first or is_drawn

    homes = (tmp_path / f"workstation-{number}" for number in itertools.count())
    with without_failed_requests(lab["worker-2"]):
        while not adoption.adopt_until(lab, is_time, *decided, inventory=hosts, home=next(homes)):
            if len(stages) == 5:
                assert "with `kubeboot adopt`" in kubeboot(lab, "up", inventory=hosts, code=7).err
    assert len(stages) >= 8 and len(others) == RANDOM_KILLS
    assert adoption.manifests(lab) == adopted[1]
    adoption.require_nothing_left(lab, *NAMES, inventory=hosts)


def test_the_kubeadm_e2e_suite_passes(cp: Machine, hosts: Path, tmp_path: Path) -> None:
    assert kubernetes_specs.run_kubeadms(cp, tmp_path) > 20


def test_machines_are_reset_and_join_again(lab: Lab, hosts: Path) -> None:
    lab["worker-2"].run("rm", "-f", ADMIN)
    for name in ("cp-3", "worker-1"):
        lab[name].run("kubeboot", "reset", "--yes")
        assert (
            lab[name].run("sh", "-c", "ls /etc/kubernetes/manifests; pgrep -x kubelet", check=False).out == ""
        )
    kubeboot(lab, "up", inventory=hosts)
    assert members(lab["cp-3"]) == dict.fromkeys(NAMES, True)
    assert "--request-timeout=70s" in lab["cp-3"].run("cat", API_SERVER).out
    assert (
        "cannot be rolled back to kubeadm: cp-3, worker-1"
        in kubeboot(lab, "adopt", "--undo", inventory=hosts, code=4).err
    )


def test_doctor_reports_and_up_repairs_a_kubelet_whose_package_was_removed(lab: Lab, hosts: Path) -> None:
    worker = lab["worker-2"]
    worker.run("dpkg", "--remove", "kubelet")
    assert any("kubelet" in line for line in ill(worker)), ill(worker)
    kubeboot(lab, "up", inventory=hosts)
    assert worker.run("systemctl", "is-enabled", "kubelet").out == "enabled\n"
    await_health(worker)


def test_a_snapshot_is_restored(lab: Lab, cp: Machine, hosts: Path) -> None:
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")
    kubectl(cp, "delete", "service", "web")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/etcd.db", "--yes")
    own = ("--server", f"https://{cp.address}:6443")
    assert json.loads(kubectl(cp, *own, "get", "service", "web", "-o", "json"))["spec"]["type"] == "NodePort"
