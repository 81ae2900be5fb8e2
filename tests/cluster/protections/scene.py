"""A cluster that is saved, changed and restored in each possible way, by an operator who follows hints."""

from __future__ import annotations

import json
import re
import shlex
import signal
from typing import Any

from kubeboot.base import yaml_text
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

RARE_WAYS = ("stopped etcd", "lost data", "no survivors")
WAYS = ("snapshot", "backup", *map(long, RARE_WAYS))


@built_once
def _created(machines: str, settings: str) -> DataCentre:
    centre = DataCentre()
    centre.run(f"up --config {centre.config(machines, **json.loads(settings))}").require_success()
    return centre


class Scene:
    def __init__(self, machines: str = "cp-1 w-1 w-2", **settings: object) -> None:
        self.centre, self.machines = _created(machines, json.dumps(settings)), machines
        self.etcd = "e-1" if "e-1" in machines else "cp-1"
        self.warnings: dict[str, list[Any]] = {}

    @property
    def store(self) -> Any:
        return self.centre.cluster_of("cp-1")

    def local(self, line: str, on: str = "cp-1") -> Result:
        return self.centre.run(line, on=on).require_success()

    def fleet(self, line: str, **settings: object) -> Result:
        return self.local(f"{line} --config {self.centre.config(self.machines, **settings)}", "workstation")

    def save(self, way: str) -> None:
        self.way = way
        if way in ("backup", "no survivors"):
            self.fleet(f"backup create saved {PASSPHRASE}")
        else:
            self.local("etcd snapshot save saved", self.etcd)

    def restore(self) -> Result:
        """Restore. The dry run must print the same warnings, and the run must print them before any step."""
        line, on = "etcd snapshot restore saved --yes", self.etcd
        if self.way in ("backup", "no survivors"):
            for name in ["cp-1"] if self.way == "backup" else self.machines.split():
                self.centre.install(name)
            line = f"restore saved {PASSPHRASE} --config {self.centre.config(self.machines)}"
            on = "workstation"
        self._break_etcd()
        preview = self.local(f"{line} --dry-run", on)
        self._break_etcd()
        result = self.local(f"{line} -o json", on)
        first_step = [each["kind"] for each in result.events].index("StepEvent")
        for number, each in enumerate(result.events):
            if "protection" in each:
                assert number < first_step and each["message"] in preview.text and not preview.changes
                assert all(f"`{command}`" in each["message"] for command in each["commands"])
                self.warnings.setdefault(each["protection"], []).append(each)
        return result

    def _break_etcd(self) -> None:
        machine = self.centre[self.etcd]
        if self.way in ("stopped etcd", "lost data") and "etcd" in machine.programs:
            machine.kill(machine.programs["etcd"].pid, signal.SIGKILL)
        if self.way in ("stopped etcd", "lost data"):
            machine._backoff["etcd"] = self.centre.now + 60  # longer than the restore waits for it
        if self.way == "lost data":
            machine.files.pop("/var/lib/etcd/member/snap/db", None)

    def follow(self, protection: str) -> None:
        """Do what the text of the first warning says."""
        message = self.warnings[protection][0]["message"]
        settings = yaml_text.load("\n".join(re.findall(r"`(\w+: [^`]*)`", message))) or {}
        for command in self.warnings[protection][0]["commands"]:
            line = command.partition("kubeboot ")[2]
            if command.startswith("kubectl "):
                self._kubectl(shlex.split(command)[1:])
            elif settings or "with the cluster's inventory" in message:
                self.fleet(line, **settings)
            else:
                self.local(line, "workstation" if "--config" in line else "cp-1")

    def _kubectl(self, words: list[str]) -> None:
        namespace, words = (f"{words[1]}/", words[2:]) if words[0] == "-n" else ("", words)
        resource, name = words[1].split("/") if "/" in words[1] else (f"{words[1]}s", words[2])
        assert words[0] == "delete" and self.store.get(resource, namespace + name)
        self.store.delete(resource, namespace + name)
