"""A workstation with an installed kubeboot, and the cluster that this kubeboot has created."""

from __future__ import annotations

import dataclasses
import itertools
import json
import os
import shlex
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Mapping, Sequence
from pathlib import Path

import pyrage
import yaml
from lablib import lock, machine_share

from kubeboot.components.cluster import identity
from tests.bench import failover_cluster, link, machines
from tests.bench.commands_cases import Case, Sample
from tests.bench.machines import LAB, Failed, Machine
from tests.e2e.support import earlier, image_archive, own_addon

_TIMED = "TIMEFORMAT='%R %U %S'; time {{ {} ; }} >/dev/null"
_SCRIPT = "#!{}\nfrom kubeboot.cli.main import run\nrun()\n"
_KUBEADM = "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, clusterName: site}\n"
_POOLS = {
    "all": {"sysctls": {"net.core.somaxconn": 2048}},
    "storage": {
        "labels": {"disk": "fast"},
        "kubelet": {"maxPods": 60},
        "files": [{"path": "/etc/storage-agent.conf", "content": "storage\n"}],
    },
}
_PRINT_START = (
    "import os, sys, time; print(time.monotonic(), flush=True); os.execvp(sys.argv[1], sys.argv[1:])"
)
_UP = f"kubeboot up --config cluster.yaml {shlex.join(failover_cluster.SHARED_DISK)}"
_ROUND_TRIPS = (0.05, 0.25)


@dataclasses.dataclass(frozen=True)
class Workstation:
    """`home` is also the working directory. `tree` is the source of its kubeboot."""

    home: Path
    lab: Mapping[str, Machine]
    tree: Path

    def install(self) -> None:
        """Install the wheel and its locked libraries into a virtual environment that has nothing else."""
        environment, code = self.home / "venv", self.home / "code"
        venv.create(environment, symlinks=True)
        machine_share.unpack_wheel(code, self.tree, [machine_share.Python(sysconfig.get_python_version())])
        (packages,) = environment.glob("lib/*/site-packages")
        (packages / "kubeboot.pth").write_text(earlier.python_path(self.tree, code).replace(os.pathsep, "\n"))
        (environment / "bin/kubeboot").write_text(_SCRIPT.format(environment / "bin/python"))
        (environment / "bin/kubeboot").chmod(0o755)
        (environment / "bin/kubectl").symlink_to(machines.executable("kubectl"))

    def create_cluster(self, addons: int) -> None:
        """Create the cluster, and the files that the cases read."""
        self._write_files()
        self.run(_UP)
        cluster_id = self.lab["cp-1"].run("cat", identity.PATH).strip()
        self._add_settings({"clusterID": cluster_id})  # as in the file that `up` saves
        if addons:
            self._enable_addons(addons)
        self.run("kubeboot kubeconfig --config cluster.yaml >admin.conf")
        key = pyrage.x25519.Identity.generate()
        (self.home / "identity.txt").write_text(f"{key}\n")
        self.run(f"kubeboot backup create site.backup --config cluster.yaml --recipient {key.to_public()}")
        self.lab["cp-1"].run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")

    def _write_files(self) -> None:
        listed = json.loads(subprocess.check_output((LAB, "inventory", "--name", self.lab["cp-1"].lab)))
        login = listed["_meta"]["hostvars"]["cp-1"]
        user, key = login["ansible_user"], login["ansible_ssh_private_key_file"]
        artifacts = listed["all"]["vars"]["kubeboot_cluster"]["artifacts"]
        hosts = [
            {"name": name, "address": machine.address, "ssh": {"user": user, "keyFile": key}}
            | {"role": "control-plane" if name.startswith("cp") else "worker"}
            for name, machine in self.lab.items()
        ]
        cluster = {
            "apiVersion": "kubeboot.io/v1alpha1",
            "kind": "Cluster",
            "kubernetesVersion": lock.load().kubernetes,
            "artifacts": artifacts,
            "hosts": hosts,
        }
        pooled = [*hosts[:-1], hosts[-1] | {"pools": ["storage"]}]
        host_keys = ((m.address, m.read("/etc/ssh/ssh_host_ed25519_key.pub")) for m in self.lab.values())
        known_hosts = self.home / ".ssh/known_hosts"
        known_hosts.parent.mkdir(exist_ok=True)
        known_hosts.write_bytes(b"".join(b"%s %s" % (at.encode(), text) for at, text in host_keys))
        for name, text in {
            "cluster.yaml": yaml.safe_dump(cluster),
            "pools.yaml": yaml.safe_dump(cluster | {"pools": _POOLS, "hosts": pooled}),
            "kubeadm.yaml": _KUBEADM,
            "addresses": "".join(f"{machine.address}\n" for machine in self.lab.values()),
            "ssh_config": f"User {user}\nIdentityFile {key}\nUserKnownHostsFile {known_hosts}\n",
        }.items():
            (self.home / name).write_text(text)
        (self.home / "bundle.tar").symlink_to(artifacts["bundle"])

    def _add_settings(self, settings: Mapping[str, object]) -> None:
        for name in ("cluster.yaml", "pools.yaml"):
            with (self.home / name).open("a") as file:
                yaml.safe_dump(settings, file)

    def _enable_addons(self, count: int) -> None:
        """Enable copies of the manual's example, because the usual bundle lacks the built-in addons."""
        example, directory = own_addon.write_files(self.home / "example") / "hello", self.home / "addons"
        names = [f"hello-{number}" for number in range(count)]
        for name, file in itertools.product(names, example.iterdir()):
            (directory / name).mkdir(parents=True, exist_ok=True)
            (directory / name / file.name).write_text(file.read_text().replace("hello", name))
        archive = image_archive.write_busybox(own_addon.IMAGE, self.home / "example")
        for machine in self.lab.values():
            machine.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=archive)
        enabled: dict[str, object] = {name: {} for name in names}
        self._add_settings({"addonTemplates": {"directory": str(directory)}, "addons": enabled})
        self.run(_UP)

    def run(self, line: str, codes: Sequence[int] = (0,), prefix: Sequence[str] = ()) -> Sample:
        """Time a line of shell, which must exit with one of `codes`."""
        environment = {"HOME": str(self.home), "PATH": f"{self.home}/venv/bin:{os.environ['PATH']}"}
        argv = (*prefix, "bash", "-c", _TIMED.format(line))
        done = subprocess.run(argv, cwd=self.home, env=environment, input="", capture_output=True, text=True)
        if done.returncode not in codes:
            raise Failed(f"{line}: exit code {done.returncode}\n{done.stderr[-5000:]}")
        seconds, user, system = map(float, done.stderr.split()[-3:])
        return Sample(seconds, round(user + system, 3))

    def time(self, case: Case) -> Sample:
        return self.run(case.line, case.codes, self.lab["cp-1"].argv() if case.is_on_machine else ())

    def time_join(self) -> Sample:
        """Reset the last worker, install its binaries and images, and time `join` until a kubelet runs."""
        lead, worker = self.lab["cp-1"], [*self.lab.values()][-1]
        lead.run("kubeboot", "node", "remove", worker.name, "--yes")
        worker.run("kubeboot", "reset", "--yes")
        machines.prepare(worker, tree=self.tree)
        command = lead.run("kubeboot", "token", "create", "--print-join-command").split()
        out = worker.run("python3", "-ISc", _PRINT_START, *command, *failover_cluster.SHARED_DISK)
        started = worker.run("systemctl", "show", "kubelet", "--value", "-pExecMainStartTimestampMonotonic")
        return Sample(round(int(started) / 1e6 - float(out.split()[0]), 3))

    def count_round_trips(self, case: Case, samples: int) -> float:
        """Return by how many times the added delay a longer link slows the case down."""
        fastest = []
        for round_trip in _ROUND_TRIPS:
            with link.connected(self.lab["cp-1"].lab, round_trip, 1e9) as connection:
                fastest += [
                    min(self.run(case.line, prefix=connection.argv()).seconds for _ in range(samples))
                ]
        machines.say(f"  {case.line} at {_ROUND_TRIPS} s: {fastest}")
        return round((fastest[1] - fastest[0]) / (_ROUND_TRIPS[1] - _ROUND_TRIPS[0]), 1)


def simulate(tree: Path, size: int) -> dict[str, float]:
    """Return the processor time of commands on the simulated machines of this tree, with the simulation."""
    code = "import sys; from tests.bench import scale_main; scale_main.main(sys.argv[1:])"
    argv = (sys.executable, "-c", code, "--machines", str(size), "--only", "plan", "up", "doctor")
    environment = machines.workstation(PYTHONPATH=f"{earlier.python_path(tree)}{os.pathsep}{tree}/vagrant")
    out = subprocess.check_output(argv, cwd=tree, env=environment, text=True)
    return {each["command"]: each["cpu"] for each in json.loads(out.splitlines()[-1])["costs"]}
