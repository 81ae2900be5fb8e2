"""Finds the users' pods that wait for something that their Node or the cluster lacks.

Any worker can write any Event, and the status of its own pods. Their text therefore only selects a row of a
table. A name that a row's pattern captures may appear in a message, but never in a hint.
"""

from __future__ import annotations

import functools
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from kubeboot.base import clocks
from kubeboot.base.quoting import arg
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.config.containerd import DROP_IN_DIR
from kubeboot.host import distributions
from kubeboot.kube.bootstrap.rbac import SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.doctor.waiting_objects import Survey
from kubeboot.preflight.model import Finding

_RECENT = 900.0
"""Seconds. The kubelet repeats the Event of a lasting failure at least every five minutes."""
_LONGEST_TEXT = 4096
_NAME = r"([a-z0-9][a-z0-9./-]{0,252})"
_QUOTED = rf'\\*"{_NAME}\\*"'
_NO_HELPER = (
    r"(?:helper program|mount program didn't pass remote address|unknown filesystem type|"
    r"mount\.\w+: (?:command )?not found)"
)


class Lack(NamedTuple):
    """What is missing, by the pattern of a message. `{}` in `meaning` is the name that the pattern captures.

    `hint` may use `{node}`, `{namespace}` and `{describe}`. A `program` is installed from a package instead.
    """

    pattern: str
    meaning: str
    hint: str = ""
    program: str = ""


def _helper(file_systems: str, program: str) -> Lack:
    return Lack(rf"-t (?:{file_systems}) .*{_NO_HELPER}", f"the Node lacks {program}", program=program)


_OF_KUBELET = (
    _helper("nfs4?", "mount.nfs"),
    _helper("cifs|smb3", "mount.cifs"),
    _helper("ceph", "mount.ceph"),
    _helper("glusterfs", "mount.glusterfs"),
    Lack(r"^(?!.* -t ).*/sbin/mount\.<type> helper", "the Node lacks mount.nfs", program="mount.nfs"),
    Lack(
        r"iscsiadm\W+(?:executable file not found|not found|No such file)|"
        r"WaitForAttach failed.*executable file not found",
        "the Node lacks iscsiadm",
        program="iscsiadm",
    ),
    Lack(r'type:\("xfs"\).*executable file not found', "the Node lacks mkfs.xfs", program="mkfs.xfs"),
    Lack(
        rf"driver name {_NAME} not found in the list of registered CSI|does not contain driver {_NAME}",
        "the CSI driver {} does not run on the Node",
        "install the driver, or let its DaemonSet run on {node}; `kubectl describe csinode {node}` lists the "
        "drivers there",
    ),
    Lack(
        rf"no runtime for {_QUOTED} is configured|failed to find runtime handler {_NAME}|"
        rf"RuntimeHandler {_QUOTED} not supported",
        "the Node's container runtime has no handler {} for their RuntimeClass",
        f"install that runtime on {{node}}, declare it in {DROP_IN_DIR} (for containerd), and run `sudo "
        "systemctl restart containerd` on {node}; or give the RuntimeClass a scheduling.nodeSelector",
    ),
    Lack(
        r"cannot load seccomp profile|apparmor profile not found",
        "the Node lacks their seccomp or AppArmor profile",
        "install the profile on {node}; `{describe}` names it",
    ),
    Lack(
        r"hostPath type check failed|MountVolume\.NewMounter .* path .* does not exist",
        "the Node lacks the path of a hostPath or local volume",
        "create the path on {node}; `{describe}` names it",
    ),
    Lack(
        r"no volume plugin matched|failed to get Plugin from volumeSpec",
        "the kubelet has no driver for the type of a volume",
        "use a CSI driver for the volume that `{describe}` names",
    ),
    *(
        Lack(
            rf"{kind.lower()} {_QUOTED} not found|couldn't find key \S+ in {kind} {_NAME}",
            f"the {kind} {{}}, or a key of it, does not exist",
            f"create it; `kubectl -n {{namespace}} get {arg(kind.lower())}s` lists those that exist",
        )
        for kind in ("Secret", "ConfigMap")
    ),
    Lack(
        r"^(?:ErrImagePull|ImagePullBackOff|ErrImageNeverPull)\b",
        "the Node neither has their image nor can pull it",
        "correct the image's name, or set mirrors or credentials in `registries`; `{describe}` has the error",
    ),
)
_NO_VOLUME = Lack("", "a volume cannot be attached or mounted", "`{describe}` has the error")
_VOLUME_REASONS = ("FailedMount", "FailedAttachVolume", "FailedMapVolume")

_OF_SCHEDULER = (
    Lack(
        rf"persistentvolumeclaim {_QUOTED} not found",
        "the PersistentVolumeClaim {} does not exist",
        "create it; `kubectl -n {namespace} get persistentvolumeclaims` lists those that exist",
    ),
    Lack(
        r"Insufficient ([a-z0-9.-]+/[\w.-]*\w)",
        "no Node has a free {}",
        "install its device plugin, or add a Node that has it; `kubectl describe nodes` shows their capacity",
    ),
    Lack(
        r"Insufficient (cpu|memory|ephemeral-storage)|Too many (pods)",
        "no Node has enough room ({})",
        "lower the pods' requests, or add a worker: `sudo kubeboot token create --print-join-command` prints "
        "the command for it",
    ),
    Lack(
        r"didn't match Pod's node affinity/selector",
        "no Node that they may use has the labels that they select",
        "label a Node, or change the selector; `kubectl get nodes --show-labels` lists the labels",
    ),
)


def waiting_pods(survey: Survey) -> Iterator[Finding]:
    """Yield one finding for each workload and thing that it lacks, with all of its Nodes."""
    events: dict[tuple[str, str], list[Object]] = defaultdict(list)
    for event in sorted(survey.pod_warnings, key=_last_seen, reverse=True):
        if not 0 < _last_seen(event) < survey.young_since - _RECENT:
            about = event["involvedObject"]
            events[about.get("namespace"), about.get("name")].append(event)
    found: dict[tuple[Workload, Lack, str], list[Replica]] = defaultdict(list)
    for pod in survey.pods:
        is_waiting = pod.is_pending and not pod.is_terminating and pod.since <= survey.young_since
        is_users = pod.namespace not in SYSTEM_NAMESPACES
        if is_waiting and is_users and (match := _find(pod, events[pod.namespace, pod.name])):
            found[pod.workload, *match].append(pod)

    @functools.cache
    def system_of(node: str) -> str:
        status = (survey.api.get("v1", "Node", node) or {}).get("status", {})
        return str(status.get("nodeInfo", {}).get("osImage", ""))

    for (workload, lack, name), pods in found.items():
        nodes = sorted({pod.node for pod in pods} - {""})
        if lack.program:
            hint = _installation(lack.program, {node: system_of(node) for node in nodes})
        else:
            pod = pods[0]
            describe = f"kubectl -n {arg(pod.namespace)} describe pod {arg(pod.name)}"
            hint = lack.hint.format(node=arg(pod.node), namespace=arg(pod.namespace), describe=describe)
        place = f" on {shortened(nodes)}" if nodes else ""
        message = f"the pods of {workload} cannot start{place}: {lack.meaning.format(name)}"
        yield Finding(f"PodWaiting-{workload.namespace}/{workload.name}", message, hint, "warning")


def _find(pod: Replica, events: Sequence[Object]) -> tuple[Lack, str] | None:
    """The pod's status is current, so it precedes the Events, which are the newest first."""
    own = [each for each in events if each["involvedObject"].get("uid") in (None, "", pod.uid)]
    texts = (pod.problem, *(each.get("message") or "" for each in own if pod.node))
    for text in texts:
        for lack in _OF_KUBELET if pod.node else _OF_SCHEDULER:
            if match := re.search(lack.pattern, text[:_LONGEST_TEXT], re.DOTALL):
                return lack, next(filter(None, match.groups()), "")
    is_mounting = pod.reason == "ContainerCreating" and any(
        e.get("reason") in _VOLUME_REASONS for e in own[:1]
    )
    return (_NO_VOLUME, "") if is_mounting else None


def _last_seen(event: Object) -> float:
    stamp = (event.get("series") or {}).get("lastObservedTime") or event.get("lastTimestamp")
    return clocks.seconds_of(stamp) or 0.0


def _installation(program: str, systems: Mapping[str, str]) -> str:
    """Return the command for each Node. `systems` has the name of each Node's operating system."""
    nodes: dict[str, list[str]] = defaultdict(list)
    for node, system in systems.items():
        nodes[distributions.volume_tool_hint(system, program)].append(node)
    return ", and ".join(f"{hint} on {', '.join(names)}" for hint, names in nodes.items())
