"""A cluster that mixes runtimes: Docker on the control plane and on one worker, containerd on the other."""

from __future__ import annotations

import json
import shlex
from typing import Any

import pytest

from tests.e2e.support import runtimes
from tests.e2e.support.debian_packages import RELEASE
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import KUBECTL, versions
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=2, debian=(RELEASE,)),
]

HTTPD = "httpd:2.4-alpine"
WEB = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
      containers: [{name: web, image: "httpd:2.4-alpine"}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
"""


def assert_pods_talk(cp: Machine) -> None:
    cp.run(*KUBECTL, "rollout", "status", "deployment/web", "--timeout=180s")
    pods: list[Any] = json.loads(cp.run(*KUBECTL, "get", "pods", "-l", "app=web", "-o", "json").out)["items"]
    ids = {pod["spec"]["nodeName"]: pod["status"]["containerStatuses"][0]["containerID"] for pod in pods}
    assert ids["worker-1"].startswith("docker://") and ids["worker-2"].startswith("containerd://")
    for pod, other in zip(pods, reversed(pods), strict=True):
        name = pod["metadata"]["name"]
        fetch = f"wget -qO- {other['status']['podIP']} && wget -qO- web"
        argv = ("timeout", "20", *KUBECTL, "exec", name, "--", "sh", "-c", fetch)
        eventually(f"requests from {name}", 60, lambda argv=argv: cp.run(*argv, check=False).code == 0)
        cp.run(*KUBECTL, "logs", name)


def test_preflight_reports_what_docker_needs(lab: Lab, cp: Machine) -> None:
    def findings(socket: str) -> str:
        done = cp.run("kubeboot", "preflight", "--cri-socket", socket, check=False)
        return done.out + done.err

    assert "the socket does not exist" in findings(runtimes.DOCKER)
    for machine in (cp, lab["worker-1"]):
        runtimes.install_docker(machine)
    assert "install cri-dockerd" in findings("/run/docker.sock")
    said = findings(runtimes.DOCKER)
    assert "--pod-infra-container-image=registry.k8s.io/pause:3.10.2" in said
    uses_cgroupfs = "cgroupfs" in cp.run("docker", "info", "--format={{.CgroupDriver}}").out
    assert ("native.cgroupdriver=systemd" in said) == uses_cgroupfs
    for machine in (cp, lab["worker-1"]):
        runtimes.configure_docker(machine)
        assert "-P FORWARD DROP" in machine.run("iptables", "-S", "FORWARD").out
    assert "docker" not in findings(runtimes.DOCKER).lower()


def test_init_join_and_up_create_one_cluster(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", "--cri-socket", runtimes.DOCKER, "--kubernetes-version", OLD)
    join = shlex.split(cp.run("kubeboot", "token", "create", "--print-join-command").out)
    lab["worker-1"].run(*join, "--cri-socket", runtimes.DOCKER)
    kubeboot(lab, "up")
    for machine in (cp, lab["worker-1"]):
        machine.run("test", "!", "-e", "/usr/local/bin/containerd")
    refused = lab["worker-2"].run(*join, "--cri-socket", runtimes.DOCKER, check=False)
    assert refused.code and "KB_RUNTIME" in refused.err


def test_pods_run_and_communicate_across_runtimes(lab: Lab, cp: Machine) -> None:
    on_docker = '--overrides={"spec": {"nodeName": "worker-1"}}'
    cp.run(*KUBECTL, "run", "test-web", f"--image={HTTPD}", on_docker)
    cp.run(*KUBECTL, "apply", "-f", "-", stdin=WEB.encode())
    cp.run(*KUBECTL, "wait", "--for=condition=Ready", "pod/test-web", "--timeout=120s")
    cp.run(*KUBECTL, "delete", "pod/test-web", "--now")
    assert_pods_talk(cp)
    await_health(*lab.machines)


def test_containers_survive_a_restart_of_the_kubelet(lab: Lab, cp: Machine) -> None:
    worker, running = lab["worker-1"], ("docker", "ps", "--quiet", "--filter=name=k8s_web")
    before = worker.run(*running).out
    worker.run("systemctl", "restart", "kubelet")
    assert_pods_talk(cp)
    assert before and worker.run(*running).out == before


def test_the_cluster_is_upgraded_by_one_minor_version(lab: Lab, cp: Machine) -> None:
    kubeboot(lab, "upgrade", "apply", "1.37")
    assert set(versions(lab).values()) == {NEW}
    assert_pods_talk(cp)
    kubeboot(lab, "plan")


def test_etcd_is_saved_by_the_timer_and_restored(cp: Machine) -> None:
    cp.run("systemctl", "start", "kubeboot-etcd-snapshot.service")
    snapshot = max(cp.run("find", "/var/lib/etcd-snapshots", "-name", "etcd-0*.db").out.split())
    cp.run(*KUBECTL, "create", "configmap", "later")
    cp.run("kubeboot", "etcd", "snapshot", "restore", snapshot, "--yes")
    assert "later" not in cp.run(*KUBECTL, "get", "configmaps").out


def test_reset_and_down_leave_docker_and_its_container(lab: Lab, cp: Machine) -> None:
    lab["worker-1"].run("kubeboot", "reset", "--yes")
    kubeboot(lab, "down", "--yes")
    for machine in (cp, lab["worker-1"]):
        runtimes.assert_only_the_owners_container(machine)
        assert "KUBE" not in machine.run("iptables-save").out
        machine.run("test", "!", "-e", "/var/lib/kubeboot")
