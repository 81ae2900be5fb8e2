"""The state machine: everything that an operator does to two clusters, and the accidents in between."""

from __future__ import annotations

import collections
from collections.abc import Callable, Iterable
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from kubeboot.components.rotation.rotation_steps import SUBJECTS
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, Disruptions, KillPoint, Result
from tests.model.estate import CONTROL_PLANE, NEIGHBOURS, TOPOLOGIES, Cluster, Inventory, starting_state
from tests.model.session import Command, Session

COVERED: set[str] = set()
"""The commands that some rule runs."""
_SETTINGS = (
    {"kubelet": {"maxPods": 50}},
    {"apiServer": {"certSANs": ["api.example.org"]}},
    {"apiServer": {"encryptSecrets": True}},
    {"etcd": {"extraArgs": [{"name": "snapshot-count", "value": "5000"}]}},
    {"profile": "hardened"},
    {"oidc": [{"issuerURL": "https://login.example.org", "audiences": ["kubernetes"]}]},
    {"oidc": None},
    *({"networking": {"restrictPorts": value}} for value in (True, False)),
    *({"addons": {"gateway": {"nodeAddresses": value}}} for value in (True, False)),
)
_LENGTHS = {
    "upgrade apply": 200,
    "up": 300,
    "down": 400,
    "restore": 450,
    "adopt": 250,
    "init": 330,
    "join": 250,
    "reset": 150,
    "etcd init": 150,
    "etcd join": 150,
    "certs rotate-ca": 100,
    "upgrade abort": 100,
    "access issue": 4,
    "access revoke": 2,
}
"""Roughly how many changes the longer commands make, so that they are killed in any phase."""


def runs(
    *commands: str, when: Callable[[Cluster], object] = lambda cluster: cluster.is_managed
) -> Callable[..., Any]:
    """Declare a rule that runs these commands for one of the clusters that satisfy `when`."""
    COVERED.update(commands)

    def decorate(method: Callable[[Operator, Cluster], None]) -> Any:
        def candidates(self: Operator) -> list[Cluster]:
            return [each for each in self.estate.clusters if each.having(CONTROL_PLANE) and when(each)]

        def run(self: Operator) -> None:
            # Faults appear where commands meet, so most commands go to the same cluster.
            found = candidates(self)
            self.focus = self.focus if self.focus in found and not self.one_in(4) else self.pick(found)
            method(self, self.focus)

        run.__name__ = method.__name__
        return precondition(lambda self: bool(candidates(self)))(rule()(run))

    return decorate


class Operator(RuleBasedStateMachine):
    def __init__(self, log: list[str], counts: collections.Counter[tuple[str, str]]) -> None:
        super().__init__()
        self.log, self.counts = log, counts

    @initialize(data=st.data())
    def start(self, data: st.DataObject) -> None:
        self.data = data
        topology, neighbour, has_identities = self.pick(TOPOLOGIES), self.pick(NEIGHBOURS), not self.one_in(3)
        self.log.append(
            f"a: {topology}; b: {neighbour}; {'with' if has_identities else 'without'} cluster IDs"
        )
        self.estate = starting_state(topology, neighbour, has_identities).fork()
        self.centre, self.focus = self.estate.centre, self.estate.clusters[0]
        self.session = Session(self.estate, self.log, self.counts)
        if not self.focus.is_managed and not self.one_in(4):
            self._adopt(self.focus)

    # --- choices ---

    def pick(self, options: Iterable[Any]) -> Any:
        listed = list(options)
        return listed[self.data.draw(st.integers(0, len(listed) - 1))]

    def one_in(self, count: int) -> bool:
        return self.pick(range(count)) == count - 1

    def kill_point(self, command: Command) -> KillPoint:
        if self.one_in(3):
            return Disruptions(1 + self.pick(range(self.pick((3, 16)))))
        return 1 + self.pick(range(self.pick((10, *3 * [_LENGTHS.get(command.name, 40)]))))

    def running(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if not self.centre[name].unreachable]

    def strangers(self, cluster: Cluster) -> Inventory:
        """Return the running machines of the other clusters."""
        owners = self.estate.owners
        return {
            name: owners[name].machines.get(name, "worker")
            for name in owners
            if owners[name] is not cluster and self.centre[name].programs
        }

    def wrong_inventory(self, cluster: Cluster) -> Inventory:
        """Return an outdated inventory, or one with a stranger. Its first control plane is in the cluster."""

        def is_ours(machines: Inventory) -> bool:
            first = next((name for name, role in machines.items() if role == CONTROL_PLANE), "")
            return first in self.running(cluster.having(CONTROL_PLANE))

        outdated = [each for each in cluster.inventories if each != cluster.machines and is_ours(each)]
        if outdated and not self.one_in(4):
            return self.pick(outdated)
        strangers = self.strangers(cluster)
        return cluster.machines | dict(
            [self.pick(strangers.items())] if strangers and is_ours(cluster.machines) else []
        )

    # --- running commands ---

    def type(self, line: str, cluster: Cluster, **more: Any) -> Result:
        command = Command(line, cluster, **more)
        if command.name in COVERED and self.one_in(3):
            return self.session.execute(command, self.kill_point(command), resumes=not self.one_in(3))
        return self.session.execute(command)

    def fleet(self, line: str, cluster: Cluster, **more: Any) -> Result:
        """Run a command over SSH, sometimes with a wrong inventory."""
        machines = self.wrong_inventory(cluster) if self.one_in(5) else cluster.machines
        if machines != cluster.machines:
            more |= {"is_mistake": True, "is_partial": True}
        return self.type(f"{line} {self.estate.config(cluster, machines)}", cluster, **more)

    def local(self, line: str, cluster: Cluster, among: Iterable[str] | None = None, **more: Any) -> Any:
        """Run a command on one of the machines, by default a control plane. Return it if it succeeds."""
        names = self.running(cluster.having(CONTROL_PLANE) if among is None else among)
        result = self.type(line, cluster, on=self.pick(names), **more) if names else None
        return result if result and result.code == 0 else None

    def up(self, cluster: Cluster, machines: Inventory, **settings: object) -> bool:
        return (
            self.type(
                f"up {self.estate.config(cluster, machines, **settings)}", cluster, machines=machines
            ).code
            == 0
        )

    def lose(self, cluster: Cluster, names: Iterable[str]) -> None:
        for name in self.running(names):
            self.log.append(f"{name} loses power")
            self.centre[name].power_off()
            cluster.is_sound = cluster.is_converged = False
        self.centre.wait()

    def new_cluster(self, name: str) -> Cluster:
        self.estate.clusters.append(Cluster(name, [{}]))
        return self.estate.clusters[-1]

    def members(self, cluster: Cluster) -> list[str]:
        """Return the machines on which kubeboot runs etcd."""
        return [
            name
            for name in cluster.having("etcd") or cluster.having(CONTROL_PLANE)
            if name not in self.estate.unmanaged
        ]

    def removable(self, cluster: Cluster) -> list[str]:
        machines = cluster.without(*self.estate.unmanaged)
        return [name for name, role in machines.items() if role == "worker" or len(cluster.having(role)) > 1]

    def _back_up(self, cluster: Cluster) -> None:
        file = f"{len(self.log)}.backup"
        if self.type(f"backup create {file} {PASSPHRASE} {self.estate.config(cluster)}", cluster).code == 0:
            cluster.backups.append(file)

    # --- machines and settings ---

    @runs("up")
    def change_settings(self, cluster: Cluster) -> None:
        self.up(cluster, cluster.machines, **self.pick(_SETTINGS))

    @runs("up")
    def add_or_replace_machine(self, cluster: Cluster) -> None:
        old, role = self.pick(cluster.without(*self.estate.unmanaged).items())
        (new,) = self.estate.spares(1)
        if self.one_in(4) and old in self.removable(cluster):
            self.up(cluster, cluster.without(old) | {new: role})
        elif self.up(cluster, cluster.machines | {new: role}) and self.one_in(2):
            self.up(cluster, cluster.without(old))

    @runs("up")
    def give_addresses(self, cluster: Cluster) -> None:
        """Type the addresses of the Nodes, and sometimes forget one. No machine may leave the cluster."""
        nodes = cluster.having(CONTROL_PLANE, "worker")
        given = nodes[:-1] if self.one_in(3) else nodes
        flags = " ".join(f"--{cluster.machines[name]} {self.centre[name].address}" for name in given)
        members = {name for name, owner in self.estate.owners.items() if owner is cluster}
        # The cluster then stores this run's inventory, which has no Node addresses.
        self.type(f"up {flags} --save-to saved-{len(self.log)}", cluster, is_partial=True)
        self.session.require_none(f"{name} was reset" for name in members - self.estate.owners.keys())

    @runs("up", "reset")
    def move_machine(self, cluster: Cluster) -> None:
        """Give a machine to another cluster. After a reset, its first cluster still lists it."""
        if not (names := self.removable(cluster)):
            return
        name = self.pick(names)
        role, rest = cluster.machines[name], cluster.without(name)
        is_reset = self.one_in(2)
        if is_reset:
            self.local("reset", cluster, [name], machines=rest, is_partial=True)
        else:
            self.up(cluster, rest)
        takers = [
            each
            for each in self.estate.clusters
            if each is not cluster and each.having(role) and each.is_managed
        ]
        if takers and name not in self.estate.owners and name not in cluster.machines and not self.one_in(4):
            taker = self.pick(takers)
            self.up(taker, taker.machines | {name: "worker" if taker.by_kubeadm else role})
            if is_reset:
                self.up(cluster, rest)

    @runs("up")
    def up_with_wrong_inventory(self, cluster: Cluster) -> None:
        machines = self.wrong_inventory(cluster)
        own = {name: role for name, role in machines.items() if name not in self.strangers(cluster)}
        self.type(f"up {self.estate.config(cluster, machines)}", cluster, machines=own, is_mistake=True)

    @runs("down", when=bool)
    def down(self, cluster: Cluster) -> None:
        machines = self.wrong_inventory(cluster) if self.one_in(2) else cluster.machines
        self.type(
            f"down {self.estate.config(cluster, machines)}",
            cluster,
            machines={},
            is_mistake=machines != cluster.machines,
        )

    @rule()
    def init(self) -> None:
        cluster = self.new_cluster("kubernetes")
        (name, member), line = self.estate.spares(2), "init"
        if self.one_in(2):
            if not self.local("etcd init", cluster, [member], machines={member: "etcd"}, is_partial=True):
                return
            line += f" --external-etcd {self._export(member, 'control-planes')}"
        self.local(line, cluster, [name], machines=cluster.machines | {name: CONTROL_PLANE}, is_partial=True)

    COVERED.update(("init", "etcd init"))

    def _export(self, member: str, reader: str) -> str:
        file = f"{len(self.log)}.etcd"
        self.centre.run(f"etcd export --for {reader} {file}", on=member)
        return file

    @runs("token create", "certs upload", "join", "token delete")
    def join(self, cluster: Cluster) -> None:
        if not (token := self.local("token create --print-join-command", cluster)):
            return
        line, role = token.events[-1]["joinCommand"].removeprefix("kubeboot "), "worker"
        if self.one_in(2) and (upload := self.local("certs upload", cluster)):
            line, role = (
                f"{line} --control-plane --certificate-key {upload.events[-1]['certificateKey']}",
                CONTROL_PLANE,
            )
        if self.one_in(4):
            self.local(line, cluster, self.strangers(cluster), is_mistake=True)
        else:
            (name,) = self.estate.spares(1)
            self.local(line, cluster, [name], machines=cluster.machines | {name: role}, is_partial=True)
            self.centre.run_timers()  # a local command cannot tell other machines of a new API server
        if self.one_in(2):
            self.local(f"token delete {token.events[-1]['token'][:6]}", cluster, is_mistake=True)

    @runs("node remove", "reset")
    def remove_node(self, cluster: Cluster) -> None:
        nodes = cluster.having(CONTROL_PLANE, "worker")
        name = self.pick([each for each in self.removable(cluster) if each in nodes] or nodes)
        others = [each for each in cluster.having(CONTROL_PLANE) if each != name] or [name]
        if self.local(
            f"node remove {name}", cluster, others, machines=cluster.without(name), is_partial=True
        ):
            self.local("reset", cluster, [name], is_partial=True)

    @runs("etcd join", "etcd remove", when=lambda cluster: cluster.having("etcd") and not cluster.by_kubeadm)
    def change_etcd_members(self, cluster: Cluster) -> None:
        old, (new,) = self.pick(cluster.having("etcd")), self.estate.spares(1)
        if self.running([old]):
            self.local(
                f"etcd join {self._export(old, 'members')}",
                cluster,
                [new],
                machines=cluster.machines | {new: "etcd"},
                is_partial=True,
            )
        others = [name for name in cluster.having("etcd") if name != old]
        is_spare = len(others) > 1 or self.up(cluster, cluster.machines)
        if is_spare and self.local(
            f"etcd remove {old}", cluster, others, machines=cluster.without(old), is_partial=True
        ):
            self._reset_or_reuse(cluster, old)

    def _reset_or_reuse(self, cluster: Cluster, removed: str) -> None:
        """Reset a removed etcd machine, or leave it running and list it in a restore by mistake."""
        if cluster.backups and self.one_in(3):
            self._restore_on_same_machines(cluster, cluster.machines | {removed: "etcd"})
        elif self.running([removed]):
            result = self.type("reset", cluster, on=removed, is_partial=True)
            assert result.code in (0, KILLED), "the reset of a removed etcd machine failed"

    # --- staged changes ---

    @runs("up")
    def switch_network(self, cluster: Cluster) -> None:
        """Switch to WireGuard, often with an interruption and a backup, and sometimes go back."""
        command = Command(f"up --network-encryption wireguard {self.estate.config(cluster)}", cluster)
        kill = 1 + self.pick(range(30 * len(cluster.machines))) if self.one_in(2) else None
        self.session.execute(command, kill, resumes=self.one_in(2))
        if self.one_in(2):
            self._back_up(cluster)
        if self.one_in(3):
            self.up(cluster, cluster.machines, networking={"encryption": "none"})

    @runs("upgrade apply")
    def upgrade(self, cluster: Cluster) -> None:
        self.fleet("upgrade apply 1.37", cluster)

    @runs("upgrade apply", "upgrade abort")
    def abandon_upgrade(self, cluster: Cluster) -> None:
        command, was_sound = (
            Command(f"upgrade apply 1.37 {self.estate.config(cluster)}", cluster),
            cluster.is_sound,
        )
        if self.session.execute(command, self.kill_point(command), resumes=False).code == KILLED:
            self._back_up(cluster)
            if not self.one_in(3):
                cluster.is_sound = was_sound
                cluster.is_sound &= self.fleet("upgrade abort", cluster).code == 0

    @runs("upgrade apply", "upgrade node")
    def upgrade_without_ssh(self, cluster: Cluster) -> None:
        """Begin on the machines. What is left, such as dedicated etcd machines, is done over SSH."""
        was_sound, cluster.is_sound = (
            cluster.is_sound,
            False,
        )  # each control plane stops until the others follow
        self.local("upgrade apply 1.37", cluster, is_partial=True)
        self.local("upgrade node", cluster, cluster.having(CONTROL_PLANE, "worker"), is_partial=True)
        cluster.is_sound = was_sound
        cluster.is_sound &= self.type(f"upgrade apply 1.37 {self.estate.config(cluster)}", cluster).code == 0

    @runs("certs rotate-ca")
    def rotate(self, cluster: Cluster) -> None:
        line = f"certs rotate-ca {self.pick(SUBJECTS)}"
        if self.one_in(2):
            self.fleet(line, cluster)
        elif self.fleet(f"{line} --until {self.pick(('trust', 'sign'))}", cluster, is_partial=True).code == 0:
            self._back_up(cluster)
            if not self.one_in(3):
                self.fleet(line + self.pick(("", " --undo")), cluster)

    @runs("os upgrade", "os reboot")
    def maintain(self, cluster: Cluster) -> None:
        for machine in self.centre.machines.values():
            machine.outdated = ("kernel", "vim")
        self.fleet(self.pick(("os reboot", "os upgrade", "os upgrade --reboot never")), cluster)

    @runs("adopt", when=lambda cluster: cluster.by_kubeadm)
    def adopt_or_undo(self, cluster: Cluster) -> None:
        if not cluster.is_managed:
            self._adopt(cluster)
        elif self.fleet("adopt --undo", cluster, is_partial=True).code == 0:
            cluster.is_managed = False

    def _adopt(self, cluster: Cluster) -> None:
        cluster.is_managed = self.fleet("adopt", cluster).code == 0

    @runs("certs renew", "addon enable", "addon disable")
    def change_on_control_plane(self, cluster: Cluster) -> None:
        if self.one_in(2):
            self.local("certs renew", cluster)
        elif self.local("addon enable local-path", cluster, is_partial=True) and self.one_in(2):
            inventory = self.estate.config(cluster, cluster.machines)
            self.type(f"addon disable local-path {inventory}", cluster, is_partial=True)

    @runs("access issue", "access revoke")
    def change_access(self, cluster: Cluster) -> None:
        """Issue a kubeconfig, and often revoke it after a backup, so that a restore can bring it back."""
        name, run = self.pick(("alice", "bob")), self.pick((self.local, self.fleet))
        run(f"access issue {name} --role edit{self.pick(('', ' --namespace default'))}", cluster)
        if self.one_in(2):
            self._back_up(cluster)
            self._save_snapshot(cluster)
        if not self.one_in(3):
            # After a kill, the second run may find nothing to revoke.
            run(f"access revoke {name}", cluster, is_mistake=True)

    # --- accidents and backups ---

    @runs(when=bool)
    def lose_or_regain_machine(self, cluster: Cluster) -> None:
        if off := [name for name in cluster.machines if self.centre[name].unreachable]:
            self.log.append(f"{off[0]} starts again, and the timers run")
            self.centre[off[0]].power_on()
            self.centre.run_timers()
        else:
            self.lose(cluster, [self.pick(cluster.machines)])

    @runs()
    def back_up(self, cluster: Cluster) -> None:
        self._back_up(cluster)
        self._save_snapshot(cluster)

    def _save_snapshot(self, cluster: Cluster) -> None:
        file = f"./{len(self.log)}.db"
        if self.local(f"etcd snapshot save {file}", cluster, self.members(cluster)):
            cluster.snapshots.append(file)

    @runs("etcd recover", "etcd snapshot restore")
    def repair_etcd(self, cluster: Cluster) -> None:
        members = self.members(cluster)
        if not self.running(members):
            return
        if not cluster.snapshots:
            self._save_snapshot(cluster)
        survivor = self.pick(self.running(members))
        lost = [name for name in members if name != survivor]
        self.lose(cluster, lost)
        snapshots = [file for each in self.estate.clusters for file in each.snapshots]
        line = (
            "etcd recover"
            if not snapshots or self.one_in(2 if lost else 8)
            else f"etcd snapshot restore {self.pick(snapshots)}"
        )
        if "cannot check that the API servers" in self.centre.run(f"{line} --dry-run", on=survivor).text:
            return  # the operator heeds the warning about a retired encryption key
        self.local(line, cluster, [survivor], machines=cluster.without(*lost), is_partial=True, destroys=True)

    @runs("restore", when=lambda cluster: cluster.backups)
    def restore_on_new_machines(self, cluster: Cluster) -> None:
        lost = self._lose_control_planes(cluster)
        roles = dict.fromkeys(lost.values())
        self._restore(
            cluster, dict(zip(self.estate.spares(len(roles)), roles, strict=True)) | cluster.without(*lost)
        )

    @runs("restore", when=lambda cluster: cluster.backups)
    def restore_on_same_machines(self, cluster: Cluster) -> None:
        self._restore_on_same_machines(cluster, cluster.machines)

    def _restore_on_same_machines(self, cluster: Cluster, machines: Inventory) -> None:
        for name in self._lose_control_planes(cluster):
            self.log.append(f"{self.estate.install(name)} is reinstalled")
        self._restore(cluster, machines)

    def _lose_control_planes(self, cluster: Cluster) -> Inventory:
        names = cluster.having(CONTROL_PLANE) + (self.members(cluster) if self.one_in(2) else [])
        was_sound = cluster.is_sound
        self.lose(cluster, dict.fromkeys(names))
        cluster.is_sound = was_sound
        return {name: cluster.machines[name] for name in names}

    def _restore(self, cluster: Cluster, machines: Inventory) -> None:
        line = f"restore {self.pick(cluster.backups)} {PASSPHRASE} {self.estate.config(cluster, machines)}"
        if self.type(line, cluster, machines=machines).code and not any(
            self.centre[name].programs for name in cluster.having(CONTROL_PLANE)
        ):
            cluster.inventories.append({})

    @runs("restore", "up", "down", when=lambda cluster: cluster.backups)
    def restore_beside(self, original: Cluster) -> None:
        """Restore a copy while the original runs. Only a copy without its machines may be forced."""
        copy, (name, worker) = self.new_cluster(original.name), self.estate.spares(2)
        line, machines = f"restore {self.pick(original.backups)} {PASSPHRASE}", {name: CONTROL_PLANE}
        if not original.is_sound:
            return
        if original.having("etcd") or self.one_in(4):
            config = self.estate.config(copy, machines | original.without(*original.having(CONTROL_PLANE)))
            self.type(f"{line} {config}", copy, machines=machines, is_mistake=True, is_partial=True)
        elif self.local(
            f"{line} --ignore-preflight-errors FormerControlPlane",
            copy,
            [name],
            machines=machines,
            is_partial=True,
        ):
            self.focus = copy
            if self.one_in(4):
                self.log.append("all cluster IDs are forgotten")
                self.estate.forget_identities()
            if self.one_in(3):
                self.type(f"down --from {self.centre[name].address}", copy, machines={}, is_mistake=True)
            else:
                self.up(copy, machines | {worker: "worker"})

    @runs("restore", "reset", when=lambda cluster: cluster.backups)
    def drill(self, original: Cluster) -> None:
        drill, (name,) = self.new_cluster(original.name), self.estate.spares(1)
        result = self.type(
            f"restore {self.pick(original.backups)} {PASSPHRASE} --drill", drill, on=name, is_partial=True
        )
        assert result.code in (0, KILLED), "the drill of a good backup failed"
        assert result.contacted <= {name}, f"the drill contacted {result.contacted}"
        if self.one_in(2):
            self.local("reset", drill, [name], is_partial=True, destroys=True)
