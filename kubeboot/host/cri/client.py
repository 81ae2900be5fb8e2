"""The calls of CRI v1 that kubeboot makes. Field numbers are those of api.proto in k8s.io/cri-api."""

from __future__ import annotations

import contextlib
import dataclasses
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator

from kubeboot.base import errors, waiting
from kubeboot.base.protobuf import Fields, Message, map_entries
from kubeboot.config import cri
from kubeboot.host.command import Query
from kubeboot.host.cri import grpc
from kubeboot.host.model import Container, Image, Process, RuntimeStatus, StandaloneContainer

_POD_LABEL = "io.kubernetes.pod.name"
_SANDBOX_READY, _CONTAINER_RUNNING, _NODE_NAMESPACE, _CGROUPFS = 0, 1, 2, 1
_SANDBOX_IMAGE = re.compile(r'"sandboxImage":\s*"([^"]+)"')
_CONTAINER_CGROUP = re.compile(r"(?<!conmon)[-/:]([0-9a-f]{64})\b")
"""CRI-O has a second cgroup for each container, which holds its monitor conmon."""
_PULL_SECONDS = 3600
_RUN_SECONDS = 1800.0


def full_image_name(reference: str) -> str:
    """Return an image's name with its registry, which Docker omits for Docker Hub."""
    registry, slash, path = reference.partition("/")
    if not slash or not (re.search(r"[.:]", registry) or registry == "localhost"):
        registry, path = "docker.io", reference
    is_official = registry == "docker.io" and "/" not in path
    return f"{registry}/{'library/' if is_official else ''}{path}"


@dataclasses.dataclass(frozen=True)
class Client:
    """The runtime at an endpoint. `run` runs a command on its machine."""

    endpoint: str
    run: Callable[[Query[Message]], Message]

    def _call(self, method: str, request: Fields, seconds: int = 60) -> Message:
        service = "ImageService" if "Image" in method else "RuntimeService"
        socket = cri.socket_path(self.endpoint)
        return self.run(grpc.call(socket, f"runtime.v1.{service}/{method}", request, seconds))

    def _list(self, method: str) -> list[Message]:
        """Return the items of a list call; none if the runtime is not running."""
        try:
            return self._call(method, {}).messages(1)
        except grpc.CallFailed as error:
            if error.code != grpc.UNAVAILABLE:
                raise
            return []

    def status(self) -> RuntimeStatus:
        """Return the runtime's name, version and health."""
        try:
            version = self._call("Version", {}, seconds=20)
            verbose = self._call("Status", {1: True})
        except grpc.CallFailed as error:
            return RuntimeStatus(problem=error.description, lacks_v1=error.code == grpc.UNIMPLEMENTED)
        except errors.TimedOut as error:
            return RuntimeStatus(problem=error.message)
        unmet = {
            condition.text(1): condition.text(4) or "it is not ready"
            for condition in verbose.message(1).messages(1)
            if not condition.integer(2)
        }
        sandbox = _SANDBOX_IMAGE.search(verbose.mapping(2).get("config", ""))
        return RuntimeStatus(
            name=version.text(2),
            version=version.text(3),
            cgroup_driver=self._cgroup_driver(),
            sandbox_image=full_image_name(sandbox[1]) if sandbox else "",
            problem=unmet.get("RuntimeReady", ""),
        )

    def _cgroup_driver(self) -> str:
        try:
            linux = self._call("RuntimeConfig", {}).message(1)
        except grpc.CallFailed:
            return ""
        return "cgroupfs" if linux.integer(1) == _CGROUPFS else "systemd"

    def images(self) -> tuple[Image, ...]:
        """One entry for each name. The CRI does not tell the digest of a manifest, so the id stands in."""
        return tuple(
            Image(full_image_name(name), image.text(1), id=image.text(1))
            for image in self._list("ListImages")
            for name in (*image.texts(2), *image.texts(3))
            if not name.startswith("<none>")
        )

    def pull_image(self, name: str, login: str) -> None:
        """`login` is `user:password`, or empty."""
        user, _, password = login.partition(":")
        auth: Fields = {2: {1: user, 2: password}} if login else {}
        self._call("PullImage", {1: {1: name}, **auth}, _PULL_SECONDS)

    def containers(self, processes: Iterable[Process]) -> tuple[Container, ...]:
        """The containers and sandboxes of Kubernetes. The CRI has no process ids, so cgroups provide them."""
        pids: dict[str, int] = {}
        for process in sorted(processes, key=lambda process: process.pid):
            if match := _CONTAINER_CGROUP.search(process.cgroup):
                pids.setdefault(match[1], process.pid)

        def container(id: str, image: str, labels: dict[str, str], *, is_running: bool) -> Container:
            return Container(
                id=id,
                image=image,
                name=labels.get("io.kubernetes.container.name", ""),
                pod=labels.get(_POD_LABEL, ""),
                namespace=labels.get("io.kubernetes.pod.namespace", ""),
                sandbox=not image,
                pid=pids.get(id, 0) if is_running else 0,
                labels=labels,
            )

        containers = (
            container(
                each.text(1), each.text(5), each.mapping(8), is_running=each.integer(6) == _CONTAINER_RUNNING
            )
            for each in self._list("ListContainers")
        )
        sandboxes = (
            container(each.text(1), "", each.mapping(5), is_running=each.integer(3) == _SANDBOX_READY)
            for each in self._list("ListPodSandbox")
        )
        return tuple(each for each in (*containers, *sandboxes) if each.pod)

    def stop_sandbox(self, id: str) -> None:
        """Stop a ready sandbox with its containers. Stopping any other could fail without a pod network."""
        states = {sandbox.text(1): sandbox.integer(3) for sandbox in self._list("ListPodSandbox")}
        if states.get(id) == _SANDBOX_READY:
            self._call("StopPodSandbox", {1: id})

    def remove(self, id: str) -> None:
        """Kill and remove a container, or a sandbox with its containers."""
        is_sandbox = any(sandbox.text(1) == id for sandbox in self._list("ListPodSandbox"))
        kind = "PodSandbox" if is_sandbox else "Container"
        # Stopping fails if the pod network is gone. The removal is forced, and reports what matters.
        with contextlib.suppress(grpc.CallFailed):
            self._call(f"Stop{kind}", {1: id})
        self._call(f"Remove{kind}", {1: id})

    @contextlib.contextmanager
    def run_to_end(self, container: StandaloneContainer) -> Iterator[int]:
        """Run a container in a sandbox of its own, and yield its exit code while its log exists.

        The kubelet must not run meanwhile, because it removes the sandboxes that it does not know.
        """
        for left in self.containers(()):
            if left.sandbox and left.pod == container.id:
                self.remove(left.id)
        config = _sandbox_config(container)
        sandbox = self._call("RunPodSandbox", {1: config}).text(1)
        try:
            id = self._call("CreateContainer", {1: sandbox, 2: _container_config(container), 3: config}).text(
                1
            )
            self._call("StartContainer", {1: id})
            yield waiting.until(
                lambda: self._exit_code(id),
                f"the container {container.id} to end",
                _RUN_SECONDS,
                hint="check the machine's load and its disk, then run the same command again",
            )
        finally:
            self.remove(sandbox)

    def _exit_code(self, id: str) -> int | waiting.NotYet:
        status = self._call("ContainerStatus", {1: id}).message(1)
        is_running = status.integer(3) == _CONTAINER_RUNNING
        return waiting.NotYet("it is still running") if is_running else status.integer(7)


def _sandbox_config(container: StandaloneContainer) -> Fields:
    metadata: Fields = {1: container.id, 2: container.id, 3: "kube-system"}
    security_context: Fields = {1: {1: _NODE_NAMESPACE}}
    linux: Fields = {1: "/system.slice", 2: security_context}
    labels = map_entries({_POD_LABEL: container.id})
    return {1: metadata, 3: posixpath.dirname(container.log), 6: labels, 8: linux}


def _container_config(container: StandaloneContainer) -> Fields:
    metadata: Fields = {1: container.id}
    image: Fields = {1: container.image, 18: container.image}  # CRI-O verifies signatures by field 18.
    mounts: list[Fields] = [{1: inside, 2: path, 3: mode == "ro"} for path, inside, mode in container.mounts]
    security_context: Fields = {3: {1: _NODE_NAMESPACE}}
    log = posixpath.basename(container.log)
    return {1: metadata, 2: image, 3: container.command, 7: mounts, 11: log, 15: {2: security_context}}
