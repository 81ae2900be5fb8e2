"""What the checks of `kubeboot doctor` read: this machine, and its cluster through the API."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType

from kubeboot import errors
from kubeboot.actions.run_plan import ClusterAccess, dry_run
from kubeboot.actions.status import Status
from kubeboot.components import containerd, pod_addresses
from kubeboot.components.etcd import data
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import diagnosis
from kubeboot.engine.diagnosis import Failure
from kubeboot.engine.events import Event, StepFinished
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.kube.api import ApiAccessDenied, ApiView, Object, whole
from kubeboot.kube.cluster import without_images
from kubeboot.preflight.model import Finding

_JOIN = "sudo kubeboot token create --print-join-command"
RERUN_COMMANDS: Mapping[str, str] = MappingProxyType(
    {
        "init": "sudo kubeboot init",
        "join": f"run here what `{_JOIN}` on a control plane prints",
        "join-control-plane": "run here what this prints: sudo kubeboot certs upload | "
        f"{_JOIN} --certificate-key-file -",
        "etcd-init": "sudo kubeboot etcd init",
        "etcd-join": "sudo kubeboot etcd export --for members - | sudo kubeboot etcd join -",
    }
)
"""How to repeat the command that set this machine up, by the run's name in the journal."""


@dataclasses.dataclass(frozen=True)
class DoctorContext:
    """This machine and its cluster. `api_ready`: the API is ready.

    `rerun_command`: how to repeat the command that set this machine up. `remove_command`: the command that
    removes another machine, without its name.
    """

    name: str
    address: str
    spec: ClusterSpec
    host: HostView
    api: ApiView
    status: Status
    control_plane: bool = True
    rerun_command: str = RERUN_COMMANDS["init"]
    remove_command: str = "sudo kubeboot node remove"

    @property
    def runs_haproxy(self) -> bool:
        """Whether this machine runs haproxy."""
        return endpoint.runs_haproxy(self.spec, "control_plane" if self.control_plane else "worker")

    @property
    def api_ready(self) -> bool:
        return self.status.problem is None

    def list_objects(
        self,
        kind: str,
        namespace: str | None = None,
        labels: str | None = None,
        keep: Callable[[Object], Object] = whole,
        api_version: str = "v1",
    ) -> Sequence[Object]:
        """Objects; none if the API is down, or if this machine's credentials may not list them."""
        try:
            return self.api.list(api_version, kind, namespace, labels, keep=keep) if self.api_ready else ()
        except ApiAccessDenied:
            return ()

    def read_failures(self, namespace: str) -> Sequence[Failure]:
        """The failures that the cluster's events report; none if they cannot be read."""
        try:
            return tuple(diagnosis.read_failures(self.api, 0.0, namespace)) if self.api_ready else ()
        except ApiAccessDenied:
            return ()

    @functools.cached_property
    def nodes(self) -> Sequence[Object]:
        """All Nodes, or only this machine's, if its credentials can read no other; without their images.

        They are read once for all checks: a thousand of them take 20 MB.
        """
        nodes = self.list_objects("Node", keep=without_images)
        own = self.api.get("v1", "Node", self.name) if self.api_ready and not nodes else None
        return nodes or ((own,) if own else ())


# Drift: what a rerun of the command that set this machine up would change.

_IGNORED_STEPS = (
    "token/",
    "artifacts/verify",
    pod_addresses.STEP_ID,
    *(f"images/{name}" for name in containerd.EXTRA_IMAGES),
)
"""Steps whose drift is not reported: join tokens expire, a source is verified by who installs from it, and
the kubelet may remove images that are not pinned. Leaked pod addresses have a finding of their own."""


def drift_findings(
    make_plan: Callable[[], tuple[Plan, ClusterAccess]], name: str, host: HostView, api: ApiView, rerun: str
) -> Iterable[Finding]:
    """A finding for each step that a dry run of the plan would change, and for an error that stops it.

    None while etcd's data is missing: no command is to be repeated before it is there.
    """
    if data.find_missing(host) is not None:
        return
    events: list[Event] = []
    try:
        plan, access = make_plan()
        dry_run(plan, name, host, api, events.append, cluster=access)
    except errors.KubebootError as error:
        hint = error.hint or f"this shows where: {rerun}"
        yield Finding("Drift", f"drift cannot be checked: {error.message}", hint, "warning")
    for event in events:
        if (
            isinstance(event, StepFinished)
            and event.state != "ok"
            and not event.step.startswith(_IGNORED_STEPS)
        ):
            yield Finding(
                f"Drift-{event.step}",
                f"{event.title}: {event.summary}",
                f"{rerun}: it changes only what is reported as Drift here",
            )
