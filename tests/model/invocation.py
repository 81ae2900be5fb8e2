"""Turns a command into files, options and variables."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from pathlib import Path

from kubeboot.base import yaml_text
from tests.fakes.datacentre.centre import DataCentre, KillPoint, Result
from tests.model import sites
from tests.model.commands import CLUSTER_FILES, CONTROL_PLANE, Command, Consent, Source, Way

OPTIONS = {
    Way.FILE: ("--config", "KUBEBOOT_CONFIG"),
    Way.SAVED: ("--config", "KUBEBOOT_CONFIG"),
    Way.ANSIBLE: ("--inventory", "KUBEBOOT_INVENTORY"),
    Way.FROM: ("--from", "KUBEBOOT_FROM"),
    Way.KUBECONFIG: ("--kubeconfig", "KUBECONFIG"),
    Way.ADDRESSES: ("", ""),
}
"""The option and the variable of each way."""
_CONSENT = {
    Consent.OPTION: ("--yes -o json", None),
    Consent.PLAN: ("-o json", None),
    Consent.ABSENT: ("-o json", None),
    Consent.YES: ("", 3 * "yes\n"),
    Consent.NO: ("", 3 * "no\n"),
}
"""The further options, and what the operator types at the terminal."""


@dataclasses.dataclass(frozen=True)
class Invocation:
    centre: DataCentre
    command: Command
    options: str
    variables: Mapping[str, str]

    @classmethod
    def of(cls, centre: DataCentre, command: Command) -> Invocation:
        options, variables, settings = [], {}, command.settings
        if settings and command.way not in CLUSTER_FILES:
            options.append(f"--config {centre.config({}, **settings)}")
        for source in command.sources:
            option, variable = OPTIONS[source.way]
            value = _prepare(centre, source, settings if source is command.sources[0] else {})
            if source.is_variable:
                variables[variable] = value
            else:
                options.append(f"{option} {value}")
        return cls(centre, command, " ".join(options), variables)

    def preview(self) -> Result:
        line, variables = f"{self.command.line} {self.options}", {**self.variables, "KUBEBOOT_DRY_RUN": "1"}
        return self.centre.run(f"{line} --yes -o json", on=self.command.on, env=variables)

    def run(self, kill: KillPoint | None = None) -> Result:
        more, answers = _CONSENT[self.command.consent]
        line = f"{self.command.line} {self.options} {more}"
        return self.centre.run(line, on=self.command.on, kill_after=kill, env=self.variables, answers=answers)

    def __str__(self) -> str:
        command = self.command
        words = [f"{command.on}$ kubeboot {command.line}"]
        for each in command.sources:
            machines = " ".join(
                name if name in each.cluster.members else f"{name}:{role}"
                for name, role in each.machines.items()
            )
            words.append(
                f"{OPTIONS[each.way][each.is_variable]}=<{each.way.name} {each.cluster.label}: {machines}>"
            )
        return " ".join(filter(None, (*words, str(command.settings or ""), f"({command.consent.value})")))


def _prepare(centre: DataCentre, source: Source, settings: Mapping[str, object]) -> str:
    """Write the source's file, if it has one, and return the value of its option."""
    cluster = source.cluster
    planes = sorted(map(centre.__getitem__, cluster.having(CONTROL_PLANE)), key=lambda each: each.unreachable)
    match source.way:
        case Way.FILE:
            return centre.config(source.machines, clusterName=cluster.name, **settings)
        case Way.SAVED:
            return _edit_saved_file(centre, source, settings)
        case Way.ANSIBLE:
            return centre.inventory(source.machines)
        case Way.ADDRESSES:
            directory = f"saved-{centre.next_number()}" if cluster.members else cluster.label
            return f"{sites.address_options(centre, source.machines)} --save-to {directory}"
        case Way.FROM:
            return planes[0].address
        case Way.KUBECONFIG:
            config = yaml_text.load(planes[0].content("/etc/kubernetes/admin.conf") or "clusters: []")
            for each in config["clusters"]:
                each["cluster"]["server"] = f"https://{planes[0].address}:6443"
            return centre.write(f"{cluster.label}.kubeconfig", json.dumps(config))


def _edit_saved_file(centre: DataCentre, source: Source, settings: Mapping[str, object]) -> str:
    """Put the operator's copy in its place, with these machines and settings."""
    document = yaml_text.load(source.cluster.saved_file)
    document.pop("kubernetesVersion", None)
    edits = json.loads(Path(centre.directory, centre.config(source.machines, **settings)).read_text())
    Path(centre.directory, source.cluster.label).mkdir(exist_ok=True)
    return centre.write(f"{source.cluster.label}/cluster.yaml", yaml_text.dump(document | edits))
