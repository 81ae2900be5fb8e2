"""The manual's reader on the in-memory machines."""

from __future__ import annotations

import getpass
import io
import ipaddress
import os
import re
import shlex
import string
from pathlib import Path
from typing import Any
from unittest import mock

from kubeboot.host.model import Chain
from kubeboot.kube.clients import kubeconfig
from tests.fakes.datacentre import applications, controllers, pods
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.threads import Threads
from tests.manual import outputs, pages

_SECONDS_PER_CHANGE = 0.05
_ROLE = "node-role.kubernetes.io/"
_ROWS = {
    "/proc/net/route": "{device} {target} {target} 0003 0 0 0 {mask}\n",
    "/proc/net/arp": "{ip} 0x1 0x6 02:00:00:00:00:01 * {device}\n",
}


class _Screen(io.StringIO):
    encoding = "utf-8"


class _Keyboard(io.StringIO):
    def __init__(self, screen: _Screen) -> None:
        super().__init__()
        self.screen = screen

    def isatty(self) -> bool:
        return True

    def readline(self, *_: object) -> str:
        typed = pages.answer(self.screen.getvalue())
        assert typed, f"the reader cannot answer:\n{self.screen.getvalue()}"
        self.screen.write(typed)
        return typed

    def read_secret(self, question: str) -> str:
        self.screen.write(f"{question}\n")
        return pages.answer(question).strip()


class _Machine(Machine):
    def read(self, path: str) -> bytes | None:
        """Also list flannel's routes and neighbours where `doctor` looks for them."""
        data = b"IP address\n" if path == "/proc/net/arp" else super().read(path)
        for route in self.route_table if path in _ROWS else ():
            network = ipaddress.ip_network(route.destination)
            target, mask = (each.packed[::-1].hex() for each in (network[0], network.netmask))
            data += _ROWS[path].format(device=route.device, ip=network[0], target=target, mask=mask).encode()
        return data


class Simulation(DataCentre):
    """The machines of the manual, and a shell for the few kinds of command lines that it uses."""

    def __init__(self) -> None:
        super().__init__()
        self.exports: dict[str, str] = {}
        for name, address in pages.MACHINES.items():
            self.machines[name] = _Machine(self, name, address)

    def _make_directory(self) -> None:
        super()._make_directory()
        self.home = os.path.realpath(self.directory)
        self.directory = f"{self.home}/{pages.DIRECTORY}"
        Path(self.directory).mkdir()

    def changed(self, *change: Any) -> None:
        """Let every change take some time, because kubeboot omits a duration of zero."""
        if Threads.active:
            self.now = Threads.active.now = Threads.active.now + _SECONDS_PER_CHANGE
        super().changed(*change)

    def meet(self, event: pages.Event) -> None:
        match event.text.split():
            case ["the", "kubelet", "stops", "on", address]:
                self.owner(address).stop("kubelet.service")
            case ["a", "swap", "file", "is", "configured", "on", address]:
                self.owner(address).write("/etc/fstab", b"/swapfile none swap sw 0 0\n", 0o644)
            case [address, "drops", "forwarded", "packets"]:
                self.owner(address).chains.append(Chain("ip", "filter", "FORWARD", "forward", "drop"))
            case [address, "is", "lost"]:
                self.owner(address).power_off()
            case ["updates", "are", "published"]:
                for name in pages.MACHINES:
                    self[name].outdated = pages.UPDATES
            case [name, "is", "deployed"]:
                (store,) = self.stores.values()
                store.put("deployments", applications.workload("Deployment", name))
            case ["the", "image", "of", name, "is", "deleted"]:
                self.hazards.images[name] = pods.Image(can_be_pulled=False)
            case _:
                raise ValueError(f"unknown event: {event.text}")
        self.wait()

    def type(self, line: str) -> tuple[int, str] | None:
        """Return the exit status and the screen, or None if only the lab can run the command."""
        if re.search(r"[|;&`#<]|\$\(", re.sub("'[^']*'", "", line)):
            raise ValueError(f"not a single, simple command: {line}")
        screen, status = _Screen(), 0
        match shlex.split(line):
            case ["kubeboot", *words, ">", name]:
                status = self._kubeboot(words, screen, file := _Screen())
                self.write(name, file.getvalue())
            case ["kubeboot", *words]:
                status = self._kubeboot(words, screen, screen)
            case ["export", assignment]:
                name, _, self.exports[name] = assignment.partition("=")
            case ["cat", name]:
                screen.write(Path(self.directory, name).read_text())
            case ["kubectl", "get", "nodes"]:
                screen.write(self._nodes())
            case ["kubectl" | "curl" | "umask", *_]:
                return None
            case _:
                raise ValueError(f"unknown command: {line}")
        return status, screen.getvalue().replace(self.home, pages.HOME)

    def _environment(self) -> dict[str, str]:
        given = {"HOME": self.home, "PWD": self.directory, "USER": "ops"}
        return given | {name: string.Template(text).substitute(given) for name, text in self.exports.items()}

    def _kubeboot(self, words: list[str], screen: _Screen, out: _Screen) -> int:
        keyboard = _Keyboard(screen)
        with mock.patch.object(getpass, "getpass", keyboard.read_secret):
            return self.run(shlex.join(words), env=self._environment(), streams=(keyboard, out, screen)).code

    def _nodes(self) -> str:
        """Return kubectl's table, from the API server to which the reader's kubeconfig leads."""
        here, config = self["workstation"], Path(self._environment()["KUBECONFIG"])
        server = here.reach_api(kubeconfig.to_endpoint(config.read_bytes(), here.content))
        assert server, "the reader's kubeconfig does not work"
        rows = sorted(map(self._node_row, server.store.list("nodes")))
        rows.insert(0, ("NAME", "STATUS", "ROLES", "AGE", "VERSION"))
        widths = [max(map(len, column)) + 3 for column in zip(*rows, strict=True)]
        return "\n".join("".join(map(str.ljust, row, widths)) for row in rows)

    def _node_row(self, node: Any) -> tuple[str, ...]:
        meta = node["metadata"]
        state = "Ready" if controllers.is_ready(node) else "NotReady"
        state += ",SchedulingDisabled" if node["spec"].get("unschedulable") else ""
        roles = ",".join(sorted(each.removeprefix(_ROLE) for each in meta["labels"] if _ROLE in each))
        version = node["status"]["nodeInfo"]["kubeletVersion"]
        return meta["name"], state, roles or "<none>", outputs.TIME, version
