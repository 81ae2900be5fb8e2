"""An operator updates the packages of a highly available cluster while it is in use.

A failed update replaces sshd on one machine. The next update is killed three times, and leaves out worker-2,
which sends the requests. Another stops at a broken canary. Finally, worker-2 does not return from its reboot.
"""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest

from tests.e2e.support.debian_packages import REPOSITORY
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import ADMIN, apply, cordoned, get, kubectl, nodes
from tests.e2e.support.power import container, count_reboots, power, start_after_reboots
from tests.e2e.support.traffic import WEB, using
from tests.e2e.support.upgrading import without_lost_writes
from tests.e2e.support.workstation import kubeboot, running_until

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=2)]

ONLY_OWN_REPOSITORY = f"rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*{REPOSITORY}"
NEW_SSHD = rf"""{ONLY_OWN_REPOSITORY}
mkdir -p /opt/openssh new-sshd-2/DEBIAN
cp /usr/sbin/sshd /opt/openssh/sshd
printf '%s\n' '#!/bin/sh' 'case $* in *-R*) exit 1 ;; esac' 'exec /opt/openssh/sshd "$@"' >/usr/sbin/sshd.new
printf '%s\n' '#!/bin/sh' '! mv /usr/sbin/sshd.new /usr/sbin/sshd' >new-sshd-2/DEBIAN/postinst
chmod 755 /usr/sbin/sshd.new new-sshd-2/DEBIAN/postinst
package new-sshd 1 /opt/new-sshd
package new-sshd 2 /opt/new-sshd
dpkg --install new-sshd-1.deb
rm new-sshd-1.deb
"""
"""Like OpenSSH 9.9, the new sshd refuses an older listener's option -R. The package's script fails once."""
UPDATES = f"""{ONLY_OWN_REPOSITORY}
for name in kubelet kubeadm held cri-o; do package $name 1 /opt/$name; package $name 2 /opt/$name; done
package tool 1 /etc/tool.conf
package tool 2 /etc/tool.conf 'Depends: image'
package image 2 /boot/vmlinuz-2
dpkg --install ./*-1.deb
apt-mark hold kubelet held
echo edited >/etc/tool.conf
"""
FIRST = ("cp-1", "cp-2", "cp-3", "worker-1")
KILLED_AFTER = ("Install the updates", "Reboot worker-1", "Wait for the API server to exit")
IN_FLIGHT = re.compile("closed connection|Connection reset|EOF|raft proposal dropped")
TIMEOUT = "5"
"""Seconds for a request. On a busy test host, a slow answer must not count as a failure."""


def test_ssh_still_works_after_a_failed_update_has_replaced_sshd(lab: Lab, cp: Machine) -> None:
    kubeboot(lab, "up")
    worker, mistake = lab["worker-1"], "/etc/ssh/sshd_config.d/mistake.conf"
    upgrade = ("os", "upgrade", "--limit", "worker-1", "--reboot", "never")
    worker.run("sh", "-euc", NEW_SSHD)
    worker.put(mistake, b"NoSuchOption yes\n")
    assert "SshServer" in kubeboot(lab, *upgrade, code=3).err and cordoned(cp) == []
    worker.run("rm", mistake)
    assert "error processing package new-sshd" in kubeboot(lab, *upgrade, code=1).err
    kubeboot(lab, *upgrade)
    assert cordoned(cp) == []
    worker.run("rm", "-f", "/run/kubeboot-reboot-required")  # an open session may still run the old sshd


def test_the_plan_lists_the_updates_but_no_held_package(lab: Lab, cp: Machine) -> None:
    apply(cp, WEB)
    for machine in lab.machines:
        machine.run("sh", "-euc", UPDATES)
    kubectl(cp, "rollout", "status", "deployment/web", "--timeout=300s")
    shown = kubeboot(lab, "os", "upgrade", "--dry-run", "-o", "json").out
    machines = json.loads(shown.splitlines()[-1])["machines"]
    assert [(each["updates"], each["rebootReasons"]) for each in machines] == [(["image", "tool"], [])] * 5
    assert "does not install the updates of cri-o on" in shown


def test_killed_runs_reboot_each_machine_once_and_keep_the_cluster_available(
    lab: Lab, cp: Machine, tmp_path: Path
) -> None:
    user, upgrade = lab["worker-2"], ("os", "upgrade", "--limit", ",".join(FIRST))
    start_after_reboots(lab, *FIRST)
    kubectl(cp, "cordon", "cp-2")
    url = f"http://{get(cp, 'service', 'web')['spec']['clusterIP']}/"
    user.put(ADMIN, cp.run("cat", ADMIN).out.encode())
    eventually("the Service", 60, lambda: user.run("curl", "-sfm1", url, check=False).out)
    with (
        using(user, "web", url, TIMEOUT) as web,
        without_lost_writes(user, "127.0.0.1", "8443", TIMEOUT) as api,
    ):
        for number, step in enumerate(KILLED_AFTER):
            with running_until(lab, upgrade, step, tmp_path / str(number)) as run:
                run.kill()
        print(kubeboot(lab, *upgrade, "-v").err)
    user.run("rm", ADMIN)
    assert count_reboots(lab, *FIRST) == [1] * 4 and len(nodes(lab)) == 5 and cordoned(cp) == ["node/cp-2"]
    assert "nothing to do" in kubeboot(lab, *upgrade).out
    assert web.failed == [] and len(web.good) > 50
    # A stopping API server closes its connections, and etcd rejects writes while it transfers its leadership.
    assert [each for each in api.failed if not IN_FLIGHT.search(each)] == []
    assert len(api.failed) <= 5 and api.gap < 5, "four stops and one transfer each affect only one request"


def test_only_the_selected_machines_and_unprotected_packages_were_updated(lab: Lab) -> None:
    files = ("/opt/kubelet", "/opt/kubeadm", "/opt/held", "/opt/cri-o", "/boot/vmlinuz-2", "/etc/tool.conf")
    for name in FIRST:
        assert lab[name].run("cat", *files).out.split() == ["1", "1", "1", "1", "2", "edited"]
    lab["worker-2"].run("test", "!", "-e", "/boot/vmlinuz-2")
    kubeboot(lab, "plan")


def test_a_canary_that_cannot_start_a_container_stops_the_run(lab: Lab, cp: Machine) -> None:
    canary, shim = lab["worker-1"], "/usr/local/bin/containerd-shim-runc-v2"
    upgrade = ("os", "upgrade", "--reboot", "never")
    for name in ("worker-1", "worker-2"):
        lab[name].run("sh", "-euc", f"{REPOSITORY}package image 3 /opt/image")
    canary.run("mv", shim, f"{shim}.away")
    failed = kubeboot(lab, *upgrade, "--timeout-scale=0.3", code=1).err
    assert "worker-1 to start a test container" in failed and "node/worker-1" in cordoned(cp)
    lab["worker-2"].run("test", "!", "-e", "/opt/image")
    canary.run("mv", f"{shim}.away", shim)
    assert "could not check" not in kubeboot(lab, *upgrade, "-v").err and cordoned(cp) == ["node/cp-2"]
    assert "kubeboot-test" not in kubectl(cp, "get", "pods", "-n", "kube-system")


def test_a_dead_repository_fails_the_run_after_the_other_updates(lab: Lab, cp: Machine) -> None:
    worker, source = lab["worker-1"], "/etc/apt/sources.list.d/dead.list"
    worker.run("sh", "-euc", f"{REPOSITORY}package image 4 /opt/image")
    worker.put(source, b"deb [trusted=yes] http://127.0.0.1:9/dead ./\n")
    failed = kubeboot(lab, "os", "upgrade", "--limit", "worker-1", "--reboot", "never", code=1).err
    assert "updates may be missing" in failed and worker.run("cat", "/opt/image").out.strip() == "4"
    assert cordoned(cp) == ["node/cp-2"]
    worker.run("rm", source)


def test_status_shows_a_needed_reboot_and_a_lost_machine_stops_the_run(lab: Lab, cp: Machine) -> None:
    worker, reboot = lab["worker-2"], ("os", "reboot", "--if-needed")
    kubeboot(lab, "cp", "--sudo", __file__, "worker-2:/run/reboot-required")
    kubeboot(lab, "ssh", "--sudo", "-t", "worker-2", "--", "systemctl", "start", "kubeboot-backends")
    assert "worker-2 needs a reboot" in cp.run("kubeboot", "status", check=False).out
    failed = kubeboot(lab, *reboot, "--reboot-timeout", "20s", code=1).err
    assert "worker-2 has not come back" in failed and "node/worker-2" in cordoned(cp)
    subprocess.run(("docker", "wait", container(lab, worker)), check=True)
    power(lab, worker, "start")
    kubeboot(lab, *reboot)
    assert cordoned(cp) == ["node/cp-2"]
    assert "needs a reboot" not in cp.run("kubeboot", "status", check=False).out
