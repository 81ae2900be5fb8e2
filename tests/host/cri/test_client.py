"""The CRI client, against responses as curl prints them."""

from __future__ import annotations

import dataclasses
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from kubeboot.base.protobuf import Fields, Message, encode, map_entries
from kubeboot.host.command import Query
from kubeboot.host.cri import grpc, logs
from kubeboot.host.cri.client import Client, full_image_name
from kubeboot.host.local import LocalHost
from kubeboot.host.model import Process, RuntimeStatus, StandaloneContainer
from tests.every import every

POD = map_entries({"io.kubernetes.pod.name": "web"})
A, B = "a" * 64, "b" * 64


@dataclasses.dataclass
class Server:
    """Responses by method; all other methods are not implemented."""

    responses: dict[str, Fields]
    calls: dict[str, Query[Message]] = dataclasses.field(default_factory=dict)

    def answer(self, query: Query[Message]) -> Message:
        method = query.argv[-2].rpartition("/")[2]
        self.calls[method] = query
        if method not in self.responses:
            return query.parse(b"\x000\x00HTTP/2 200\r\ngrpc-status: 12\r\ngrpc-message: no%20method\r\n\r")
        body = encode(self.responses[method])
        return query.parse(len(body).to_bytes(5) + body + b"\x000\x00HTTP/2 200\r\n\r\ngrpc-status: 0\r")

    @property
    def client(self) -> Client:
        return Client("unix:///run/test.sock", self.answer)


def test_messages_have_the_wire_format() -> None:
    assert encode({1: 150, 2: "testing", 3: {1: 150}}).hex() == "089601120774657374696e671a03089601"


def test_generated_messages_round_trip_and_truncated_ones_are_rejected() -> None:
    chance = random.Random(1)  # noqa: S311 - test data
    for _ in range(200):
        number, integer = chance.randrange(3, 5000), chance.getrandbits(chance.randrange(1, 65))
        texts = ["ä\0" * chance.randrange(200) for _ in range(chance.randrange(4))]
        data = encode({1: integer, number: texts, 2: {number: integer}})
        message = Message(data)
        assert message.integer(1) == message.message(2).integer(number) == integer
        assert message.texts(number) == texts
        with pytest.raises(ValueError, match="truncated"):
            Message(data[:-1])


def test_a_runtime_without_a_pod_network_is_usable() -> None:
    conditions: list[Fields] = [{1: "RuntimeReady", 2: True}, {1: "NetworkReady", 4: "no CNI"}]
    status: Fields = {1: {1: conditions}, 2: map_entries({"config": '{"sandboxImage":"r.io/pause:3"}'})}
    server = Server({"Version": {2: "docker", 3: "28"}, "Status": status, "RuntimeConfig": {1: {1: 1}}})
    assert server.client.status() == RuntimeStatus("docker", "28", "cgroupfs", "r.io/pause:3")
    conditions[0] = {1: "RuntimeReady", 4: "no daemon"}
    assert server.client.status().problem == "no daemon"
    assert Server({}).client.status() == RuntimeStatus(problem="no method", lacks_v1=True)


def test_only_containers_of_pods_are_listed_with_their_main_process() -> None:
    containers: list[Fields] = [{1: A, 5: "sha256:1", 6: 1, 8: POD}, {1: "theirs", 5: "sha256:1", 6: 1}]
    server = Server({"ListContainers": {1: containers}, "ListPodSandbox": {1: {1: B, 3: 1, 5: POD}}})
    cgroups = {9: f"crio-{A}", 7: f"crio-conmon-{A}", 8: f"crio-{A}"}
    found = server.client.containers(Process(pid, "", f"/k/{name}.scope") for pid, name in cgroups.items())
    assert [(each.id, each.sandbox, each.pid) for each in found] == [(A, False, 8), (B, True, 0)]


def test_a_sandbox_that_cannot_be_stopped_is_still_removed() -> None:
    server = Server({"ListPodSandbox": {1: {1: B}}, "RemovePodSandbox": {}})
    server.client.remove(B)
    assert list(server.calls)[1:] == ["StopPodSandbox", "RemovePodSandbox"]


def test_only_a_ready_sandbox_is_stopped() -> None:
    server = Server({"ListPodSandbox": {1: [{1: A}, {1: B, 3: 1}]}, "StopPodSandbox": {}})
    for id in (A, B):
        server.client.stop_sandbox(id)
    assert Message(server.calls["StopPodSandbox"].stdin[5:]).text(1) == A


def test_a_container_has_the_user_specified_image_that_a_signature_policy_needs() -> None:
    methods = ("ListContainers", "ListPodSandbox", "RunPodSandbox", "CreateContainer", "StartContainer")
    server = Server({method: {} for method in (*methods, "ContainerStatus", "RemoveContainer")})
    tool = StandaloneContainer(id="tool", image="r.io/etcd:3", command=("etcdutl",), mounts=())
    with server.client.run_to_end(tool):
        assert Message(server.calls["CreateContainer"].stdin[5:]).message(2).message(2).text(18) == tool.image


def test_a_password_is_neither_on_a_command_line_nor_in_an_error() -> None:
    server = Server({})
    with pytest.raises(grpc.CallFailed) as failed:
        server.client.pull_image("r.io/a:1", "user:se:cret")
    query = server.calls["PullImage"]
    assert Message(query.stdin[5:]).message(2).text(2) == "se:cret"
    assert "se:cret" not in f"{query.argv} {failed.value}"


@every(
    ("short", "full"),
    [
        ("haproxy:3.0", "docker.io/library/haproxy:3.0"),
        ("osixia/keepalived:2", "docker.io/osixia/keepalived:2"),
        ("localhost/a:1", "localhost/a:1"),
        ("registry:5000/a:1", "registry:5000/a:1"),
    ],
)
def test_short_image_names_are_expanded_to_full_names(short: str, full: str) -> None:
    assert full_image_name(short) == full == full_image_name(full)


def test_both_log_formats_are_read() -> None:
    docker = '{"log":"a b\\n","stream":"stderr","time":"T"}'
    assert logs.parse_line(docker) == logs.parse_line("T stderr F a b") == ("T", "a b")
    assert logs.parse_line(docker[:12]) == ("", docker[:12])


@pytest.mark.needs("linux")
def test_a_process_that_is_only_named_etcd_provides_no_programs(tmp_path: Path) -> None:
    (tmp_path / "db").touch()
    (tmp_path / "etcd").symlink_to(shutil.which("sh") or "")
    with subprocess.Popen([tmp_path / "etcd"], stdin=subprocess.PIPE):
        assert LocalHost().run_etcd_tool(str(tmp_path / "db"), ("etcdctl",)) == "Error: etcd is not running\n"
