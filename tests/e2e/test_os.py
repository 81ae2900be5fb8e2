"""Update packages and reboot every machine while the cluster is in use."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.support.debian_packages import REPOSITORY
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import KUBECTL, kubectl, nodes
from tests.e2e.support.power import container, power
from tests.e2e.support.traffic import WEB, using
from tests.e2e.support.workstation import kubeboot, running_until

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=2)]

UPDATES = f"""rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
{REPOSITORY}
for name in kubelet kubeadm held cri-o; do package $name 1 /opt/$name; package $name 2 /opt/$name; done
package tool 1 /etc/tool.conf
package tool 2 /etc/tool.conf 'Depends: image'
package image 2 /boot/vmlinuz-2
dpkg --install ./*-1.deb
apt-mark hold kubelet held
echo edited >/etc/tool.conf
"""


def restart_policy(lab: Lab, machine: Machine, policy: str) -> None:
    """Set Docker's restart policy, which stands in for firmware: a container exits when systemd reboots."""
    subprocess.run(("docker", "update", "--restart", policy, container(lab, machine)), check=True)


def count_reboots(lab: Lab) -> list[int]:
    argv = ("docker", "inspect", "--format", "{{.RestartCount}}", *(container(lab, m) for m in lab.machines))
    return [int(word) for word in subprocess.check_output(argv).split()]


def cordoned(lab: Lab) -> list[str]:
    return kubectl(
        lab["cp-1"], "get", "nodes", "--field-selector", "spec.unschedulable=true", "-o", "name"
    ).split()


@pytest.fixture(scope="module", autouse=True)
def cluster(lab: Lab, cp: Machine) -> None:
    kubeboot(lab, "up")
    for machine in lab.machines:
        machine.run("sh", "-euc", UPDATES)
        restart_policy(lab, machine, "always")
    cp.run(*KUBECTL, "apply", "-f", "-", stdin=WEB.encode())
    kubectl(cp, "rollout", "status", "deployment/web", "--timeout=300s")


@pytest.fixture(scope="module")
def failed_requests() -> list[str]:
    return []


@contextmanager
def used_from(lab: Lab, user: Machine, failed: list[str]) -> Iterator[None]:
    """Send requests to a Service and to the API from a machine that does not reboot during the block."""
    address = kubectl(lab["cp-1"], "get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")
    user.put(KUBECTL[-1], lab["cp-1"].run("cat", KUBECTL[-1]).out.encode())
    eventually("the Service", 60, lambda: user.run("curl", "-sfm1", address, check=False).out)
    with using(user, "web", f"http://{address}/") as web, using(user, "api") as api:
        yield
    user.run("rm", KUBECTL[-1])
    for name, seen in (("Service", web), ("API", api)):
        print(f"{name}: {len(seen.good)} good, longest gap {seen.gap:.1f} s, failed: {seen.failed}")
        assert len(seen.good) > 50
        failed += seen.failed


def test_the_plan_lists_the_updates_but_no_held_package(lab: Lab) -> None:
    shown = kubeboot(lab, "os", "upgrade", "--dry-run", "-o", "json").out
    machines = json.loads(shown.splitlines()[-1])["machines"]
    assert [(each["updates"], each["rebootReasons"]) for each in machines] == [(["image", "tool"], [])] * 5
    assert "does not install the updates of cri-o on" in shown


def test_one_worker_is_updated_and_rebooted(lab: Lab, failed_requests: list[str]) -> None:
    with used_from(lab, lab["worker-1"], failed_requests):
        done = kubeboot(lab, "os", "upgrade", "--limit", "worker-2")
    print(done.out, done.err)
    assert count_reboots(lab) == [0, 0, 0, 0, 1]
    kubectl(lab["cp-1"], "delete", "--raw", "/api/v1/namespaces/default/configmaps?labelSelector=by=user")


def test_the_other_machines_are_updated_even_though_runs_are_killed(
    lab: Lab, tmp_path: Path, failed_requests: list[str]
) -> None:
    kubectl(lab["cp-1"], "cordon", "cp-2")
    with used_from(lab, lab["worker-2"], failed_requests):
        for number, step in enumerate(
            ("Install the updates", "Reboot worker-1", "Wait for the API server to exit")
        ):
            with running_until(lab, ("os", "upgrade"), step, tmp_path / str(number)) as run:
                run.kill()
        print(kubeboot(lab, "os", "upgrade", "-v").err)
    assert count_reboots(lab) == [1] * 5 and len(nodes(lab)) == 5 and cordoned(lab) == ["node/cp-2"]
    files = ("/opt/kubelet", "/opt/kubeadm", "/opt/held", "/boot/vmlinuz-2", "/etc/tool.conf")
    for machine in lab.machines:
        assert machine.run("cat", *files).out.split() == ["1", "1", "1", "2", "edited"]
        assert machine.run("cat", "/opt/cri-o").out.strip() == "1"
    assert "nothing to do" in kubeboot(lab, "os", "upgrade").out
    kubeboot(lab, "plan")


def test_status_shows_a_needed_reboot_and_a_lost_machine_stops_the_run(lab: Lab, cp: Machine) -> None:
    worker, reboot = lab["worker-1"], ("os", "reboot", "--if-needed")
    kubeboot(lab, "cp", "--sudo", __file__, "worker-1:/run/reboot-required")
    kubeboot(lab, "ssh", "--sudo", "-t", "worker-1", "--", "systemctl", "start", "kubeboot-backends")
    assert "worker-1 needs a reboot" in cp.run("kubeboot", "status", check=False).out
    restart_policy(lab, worker, "no")
    failed = kubeboot(lab, *reboot, "--reboot-timeout", "20s", code=1).err
    print(failed)
    assert "worker-1 has not come back" in failed and "node/worker-1" in cordoned(lab)
    subprocess.run(("docker", "wait", container(lab, worker)), check=True)
    power(lab, worker, "start")
    kubeboot(lab, *reboot)
    assert "node/worker-1" not in cordoned(lab)
    assert "needs a reboot" not in cp.run("kubeboot", "status", check=False).out


def test_a_canary_that_cannot_start_a_container_stops_the_run(lab: Lab, cp: Machine) -> None:
    canary, shim = lab["worker-1"], "/usr/local/bin/containerd-shim-runc-v2"
    upgrade = ("os", "upgrade", "--reboot", "never")
    for name in ("worker-1", "worker-2"):
        lab[name].run("sh", "-euc", f"{REPOSITORY}package image 3 /opt/image")
    canary.run("mv", shim, f"{shim}.away")
    failed = kubeboot(lab, *upgrade, code=1).err
    print(failed)
    assert "worker-1 to start a test container" in failed and "node/worker-1" in cordoned(lab)
    lab["worker-2"].run("test", "!", "-e", "/opt/image")
    canary.run("mv", f"{shim}.away", shim)
    done = kubeboot(lab, *upgrade, "-v").err
    print(done)
    assert "could not check" not in done and "node/worker-1" not in cordoned(lab)
    assert "kubeboot-test" not in kubectl(cp, "get", "pods", "-n", "kube-system")


def test_no_request_has_failed(failed_requests: list[str]) -> None:
    assert failed_requests == []
