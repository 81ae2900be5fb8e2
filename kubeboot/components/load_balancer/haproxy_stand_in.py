"""A temporary haproxy outside of any pod (the stand-in), used while the kubelet starts or replaces the pod.

A joining machine's kubelet reaches the API through a pod that it has to start first. It repeats each refused
request after a random delay of its own. That costs one to four seconds, and fifteen if it learns of its pods
before it has read the Services. A new image would close the machine's API endpoint for as long.

The stand-in has the pod's configuration and user, so both can listen on one port.
"""

from __future__ import annotations

import dataclasses
import functools
from typing import ClassVar

from kubeboot.base import errors, unknown
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.components.load_balancer import haproxy
from kubeboot.engine.step import Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.model import CONTAINER_PREFIX, StandaloneContainer, container_log
from kubeboot.kube.clients.api import ApiAccessDenied, NoApiServer
from kubeboot.steps import containers, pod_logs, restarts, waits

START = "load-balancer/stand-in"
POD_LISTENS = "load-balancer/listens"
STOP = "load-balancer/stand-in-stopped"
CONTAINER_ID = f"{CONTAINER_PREFIX}haproxy"
LOG = container_log(CONTAINER_ID)
LIFETIME = 120
"""Seconds after which the stand-in exits, because nothing updates its servers after an interrupted run."""
_MANIFEST = f"{MANIFEST_DIR}/haproxy.yaml"
_CONFIG = "/haproxy.cfg"
"""Differs from the pod's path, which the updater uses to find the process to reload."""
_CONNECTIONS = 200
"""A container outside of pods may open 1024 files."""


def steps(node: str, image: str, requires: frozenset[StepRef]) -> tuple[Step, ...]:
    """Return the steps for the stand-in, which runs until the Node is Ready or has failed."""
    return (
        StartStandIn(
            id=START,
            title="Start a temporary haproxy until the haproxy pod runs",
            on=node,
            requires=requires | {"images/haproxy"},
            after=frozenset({"runtime/"}),  # an upgrade has imported the image before it restarts containerd
            image=image,
            cost=0.3,
        ),
        waits.Await(
            id=POD_LISTENS,
            title="Wait for haproxy's pod",
            on=node,
            requires=frozenset({haproxy.MANIFEST, "node/ready"}),
            condition=PodListens(node),
        ),
        containers.RemoveContainer(
            id=STOP,
            title="Stop the temporary haproxy",
            on=node,
            after=frozenset({START, POD_LISTENS}),
            triggered_by=frozenset({START}),
            container=CONTAINER_ID,
        ),
    )


def container(image: str) -> StandaloneContainer:
    """Return the stand-in container, which uses the image of the haproxy pod."""
    script = f"trap exit TERM; haproxy -db -n {_CONNECTIONS} -f {_CONFIG} & sleep {LIFETIME} & wait $!"
    mounts = ((haproxy.CONFIG, _CONFIG, "ro"), (haproxy.CA, haproxy.CA, "ro"))
    return StandaloneContainer(
        CONTAINER_ID, image, ("sh", "-c", script), mounts, user=haproxy.USER, tmpfs=(haproxy.RUN_DIR,)
    )


class StartStandIn(Step):
    """The stand-in was started, or the machine has a manifest whose image does not change.

    A machine can also join without it, as it must if the image is left for the kubelet to pull.
    """

    image: str
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(LOG) or (view.host.stat(_MANIFEST) and not self._replaces_image(view.host)):
            return Ok()
        return Drift(f"start {CONTAINER_ID}")

    def _replaces_image(self, host: HostView) -> bool:
        return bool(static_pod.read_container(host.read(_MANIFEST)).get("image", self.image) != self.image)

    def apply(self, target: Target, values: Values) -> None:
        try:
            target.host.start_container(container(self.image))
        except CommandFailed:
            if any(image.name == self.image for image in target.host.images()):
                raise


@dataclasses.dataclass(frozen=True)
class PodListens:
    """If a stand-in runs, the haproxy pod listens too. Its master starts a worker once it has the ports."""

    node: str
    deadline: float = 120.0
    sentence: str = "haproxy's pod to listen"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        if view.host.stat(LOG) is None or not _expects_pod(view.host):
            return None
        if _runs_old_manifest(view, self.node):
            return "the pod is still running with its old manifest"
        in_pod = [p for p in view.host.processes() if p.name == "haproxy" and haproxy.CONFIG in p.cmdline]
        return None if len(in_pod) > 1 else "the pod is starting"

    def give_up(self, view: View) -> errors.KubebootError | None:
        return restarts.pod_crash_error(view.host, self.node, "haproxy")

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, ("haproxy",))


def _expects_pod(host: HostView) -> bool:
    """Return whether the pod will start. It will not if --skip-phases omitted its manifest or the kubelet."""
    return host.stat(_MANIFEST) is not None and host.unit(restarts.KUBELET_UNIT).active != "inactive"


def _runs_old_manifest(view: View, node: str) -> bool:
    """Return whether the mirror pod is outdated. It is replaced only after the old container has exited."""
    read = functools.partial(view.api.get, "v1", "Pod", f"haproxy-{node}", "kube-system")
    pod = unknown.attempt(read, ApiAccessDenied, NoApiServer)
    if isinstance(pod, unknown.Unknown):  # a kubelet may not ask for a pod that does not exist
        return False
    return pod is not None and restarts.is_outdated(pod, view.host.read(_MANIFEST) or b"")
