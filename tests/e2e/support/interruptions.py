"""Trials of `init` and `join`, and ways to disturb them."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from tests.e2e.support import killing
from tests.e2e.support.harness import (
    Done,
    Machine,
    members,
)
from tests.e2e.support.killing import Trial
from tests.e2e.support.kube import KUBECTL
from tests.e2e.support.on_machine import join_command

INIT = ("kubeboot", "init")
ETCD = "/etc/kubernetes/manifests/etcd.yaml"
MEANWHILE = f"""
action=$1; shift
"$@" >/root/out 2>/root/err & pid=$!
until [ -e {ETCD} ] || ! kill -0 $pid; do sleep 0.02; done
eval "$action"
wait $pid; code=$?; cat /root/err >&2; rm -f /root/out /root/err; exit $code
"""
"""Runs a command, and executes a disruptive action as soon as the manifest of etcd exists."""
SERVES = "until curl -sk https://127.0.0.1:6443/readyz | grep -q ok; do sleep 0.1; done"
STALE = """
cd /etc/systemd/system/kubelet.service.d && file=$(grep -l KUBEBOOT_INPUTS *) && cp -p "$file" /root/kept
sed -i 's/KUBEBOOT_INPUTS=.*/KUBEBOOT_INPUTS=old/' "$file"
systemctl daemon-reload && systemctl restart kubelet
cp -p /root/kept "$file" && rm /root/kept && systemctl daemon-reload
"""
"""Leaves the kubelet running with a configuration that is older than its files on disk."""
DAMAGE = (
    {
        "kube-scheduler": "sed -i s/--leader-elect=true/--leader-elect=false/ manifests/kube-scheduler.yaml",
        "haproxy.cfg": "rm haproxy/haproxy.cfg",
        "kubeboot-backends.timer": "systemctl disable --now kubeboot-backends.timer",
        "pki/ca": "chmod 644 pki/ca.key",
    },
    {
        "kubelet": STALE,
        "kubeboot-backends.timer": "sed -i s/=60s/=1d/ ../systemd/system/kubeboot-backends.timer\n"
        "systemctl daemon-reload",
        "haproxy.cfg": "sed -i '/ server /s/$/ disabled/' haproxy/haproxy.cfg",
    },
    {"haproxy.base.cfg": "echo '# by hand' >>haproxy/haproxy.base.cfg", "apiserver": "rm pki/apiserver.crt"},
    {"kubelet": "systemctl stop kubelet"},
)
"""Rounds of scripts that damage a control plane from /etc/kubernetes, by what a dry run must show."""


def first_machine(cp: Machine) -> Trial:
    """Return a trial of `init`. Its cluster is removed with the machine, so it needs no cleanup."""
    return Trial.clean(cp, INIT, cp, lambda: None)


def worker(cp: Machine, joins: Machine) -> Trial:
    """Return a trial of a worker joining a single-node cluster. A worker cannot delete its own Node."""
    cp.run(*INIT)
    delete = (*KUBECTL, "delete", "node", joins.name, "--ignore-not-found")
    return Trial.clean(joins, join_command(cp), cp, lambda: cp.run(*delete))


def control_plane(cp: Machine, joins: Machine) -> Trial:
    """Return a trial of a second control plane joining. After its reset, the first is the only voter."""
    command = cp.run(*INIT, "--upload-certs").out.splitlines()[1].split()

    def alone() -> None:
        assert members(cp) == {cp.name: True}

    return Trial.clean(joins, command, cp, alone)


def chain(trial: Trial, seed: int) -> None:
    """Kill the command at a tenth of its steps, using as few chains of reruns as possible."""
    each = killing.one_of_each(trial.places, seed)
    left = random.Random(seed).sample(each, len(each) // 10)  # noqa: S311
    number, began = len(left), time.monotonic()
    while left and (died := deaths(trial, left)):
        left = [place for place in left if place not in died]
    print(f"{number - len(left)} of {number} killed, {time.monotonic() - began:.0f} s; missed: {left}")
    assert len(left) <= 1


def deaths(trial: Trial, places: Sequence[str]) -> list[str]:
    """Starting from a clean machine, kill and rerun until a run finishes. Return where runs were killed."""
    left, died = list(places), []
    while left and (place := killing.killed(trial.machine, left, *trial.argv)):
        left.remove(place)
        died.append(place)
    trial.again()
    trial.back()
    return died


def meanwhile(machine: Machine, action: str, *command: str) -> Done:
    done = machine.run("sh", "-c", MEANWHILE, "sh", action, *command, check=False)
    assert "Traceback" not in done.err, done.err
    return done


@contextmanager
def small_disks(machine: Machine, sizes: dict[str, str]) -> Iterator[None]:
    """Mount a tmpfs of the given size at each path during the block."""
    created = [point for point in sizes if machine.run("mkdir", point, check=False).code == 0]
    for point, size in sizes.items():
        machine.run("mount", "-t", "tmpfs", "-o", f"size={size},mode=755", "full", point)
    yield
    machine.run("umount", *sizes)
    machine.run("rmdir", *created)
