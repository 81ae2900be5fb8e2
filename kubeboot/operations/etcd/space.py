"""Describes what uses the space in etcd, and suggests commands that free space."""

from __future__ import annotations

import dataclasses
import json

from kubeboot.base.paths import PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import membership
from kubeboot.components.effective import static_pods as effective_pods
from kubeboot.components.etcd import local_member, saved_snapshots
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT
from kubeboot.kube.etcd.etcd_usage import Ask, KindUsage, SpaceUsage, read
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.preflight import external_etcd

PKI = f"{PKI_DIR}/etcd"
QUOTA_FLAG = "quota-backend-bytes"
LARGEST_QUOTA = 8 << 30
"""The largest quota that etcd recommends."""
_FREE = (
    r"""e compact --physical "$(e endpoint status -w json | sed 's/.*"revision":\([0-9]*\).*/\1/')"; """
    "e defrag --cluster"
)
_SHOWN = 3
_NOTEWORTHY = 0.05
"""A kind that uses a smaller fraction of the database is not listed."""


@dataclasses.dataclass(frozen=True)
class RoomAdvice:
    """How to free etcd space on a machine. `function` defines the shell function `e`, which runs etcdctl.

    `command` changes etcd's settings. It is empty if it would not reach every machine that runs etcd.
    """

    function: str
    spec: ClusterSpec = dataclasses.field(default_factory=ClusterSpec)
    command: str = ""
    quota: int = 0
    """The quota in the local member's manifest, if the manifest sets one."""

    def read_usage(self, ask: Ask) -> SpaceUsage:
        """Measure what uses the space in a member's database."""
        return read(ask, external_etcd.prefix(self.spec), self.quota)

    def hint(self, usage: SpaceUsage, *, alarmed: bool) -> str:
        """Return the commands that free space. `alarmed`: etcd rejects writes until the alarm is cleared.

        The size of the objects is an estimate, so it only decides which of the two fixes comes first.
        """
        free = f"as root: {self.function}; {_FREE}{' && e alarm disarm' if alarmed else ''}"
        largest = usage.kinds[0] if usage.kinds else KindUsage("all", 0, 0)
        where = f"-n {arg(largest.namespace)}" if largest.namespace else "-A"
        delete = f"unneeded objects, see `kubectl get {arg(_resource(largest.kind))} {where}`"
        if usage.can_be_freed:
            hint = f"{free} # If that frees too little, delete {delete}; then repeat the command"
        else:
            hint = (
                f"by this estimate, compaction alone will not free enough space. Delete {delete}; then {free}"
            )
        return hint + self._enlarge(usage)

    def _enlarge(self, usage: SpaceUsage) -> str:
        """Suggest a larger quota. The alarm is cleared first, or a restarted API server stays unready."""
        quota = min(2 * usage.quota, LARGEST_QUOTA)
        if quota <= usage.quota:
            return ""
        if not self.command:
            return f". Or raise the quota with {QUOTA_FLAG} in etcd.extraArgs"
        others = [argument for argument in self.spec.etcd.extra_args if argument.name != QUOTA_FLAG]
        arguments = [{"name": argument.name, "value": argument.value} for argument in others]
        etcd = {"extraArgs": [*arguments, {"name": QUOTA_FLAG, "value": str(quota)}]}
        config = json.dumps({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "etcd": etcd})
        return (
            f". To double the quota instead, add: && echo {arg(config, own=True)} | {self.command} --config -"
        )


def advise(host: HostView, address: str, members: int) -> RoomAdvice:
    """Return the advice for this machine at `address`, in an etcd cluster of `members` members."""
    own = membership.find(host)
    commands = {"control_plane": "kubeboot init", "etcd": "kubeboot etcd init"}
    command = commands.get(own.role, "") if own and own.founded and members == 1 else ""
    return RoomAdvice(
        etcdctl(address), saved_snapshots.find_spec(host) or ClusterSpec(), command, read_quota(host)
    )


def read_quota(host: HostView) -> int:
    """Return the quota that the local member is started with; 0 if it uses etcd's default."""
    value = effective_pods.read_flags(host, local_member.ETCD).get(QUOTA_FLAG, "")
    return int(value) if value.isdecimal() else 0


def etcdctl(address: str) -> str:
    """Return a shell function `e` that runs etcdctl from the running etcd's image, without the API."""
    binary = '"/proc/$p/root$(dirname "$(readlink "/proc/$p/exe")")/etcdctl"'
    identity = f"{PKI}/healthcheck-client"
    server = addresses.url(loopback(address), CLIENT_PORT)
    return (
        f"e() {{ p=$(pgrep -xo etcd); {binary} --endpoints {arg(server)} --cacert {PKI}/ca.crt "
        f'--cert {identity}.crt --key {identity}.key --command-timeout 60s "$@"; }}'
    )


def describe(usage: SpaceUsage) -> str:
    """Describe the usage: `its database uses 1900 of 2048 MiB, about 1300 MiB for objects: …`."""
    text = f"its database uses {_mib(usage.size)} of {_mib(usage.quota)} MiB"
    kinds = [kind for kind in usage.kinds[:_SHOWN] if kind.size >= _NOTEWORTHY * usage.size]
    if not kinds:
        return text
    return f"{text}, about {_mib(usage.objects)} MiB for objects: {', '.join(map(_describe_kind, kinds))}"


def _describe_kind(kind: KindUsage) -> str:
    where = f" (most in {kind.namespace})" if kind.namespace else ""
    return f"{_mib(kind.size)} MiB for {kind.count} {kind.kind}{where}"


def _mib(size: int) -> int:
    return round(size / (1 << 20))


def _resource(kind: str) -> str:
    """Return the resource name for kubectl: `example.com/widgets` becomes widgets.example.com."""
    group, _, plural = kind.rpartition("/")
    return f"{plural}.{group}" if "." in group else {"services/specs": "services"}.get(kind, plural)
