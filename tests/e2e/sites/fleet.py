"""`kubeboot` on this computer, as the workstation of a lab whose machines have no bundle."""

from __future__ import annotations

import dataclasses
import json
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests.e2e.support.harness import LAB, Done, Lab
from tests.e2e.support.workstation import kubeboot


@dataclasses.dataclass(frozen=True)
class Workstation:
    """It keeps its cache, lock file and configuration in `directory`."""

    lab: Lab
    directory: Path
    environment: Mapping[str, str]

    def configure(self, artifacts: Mapping[str, object] | None = None, **fields: object) -> None:
        """Write the Cluster file of the next commands."""
        own = {"cacheDir": str(self.directory / "cache"), "lockFile": str(self.lock_file)}
        head = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster"}
        self._config.write_text(json.dumps({**head, "artifacts": own | dict(artifacts or {}), **fields}))

    def manage(self, *names: str) -> None:
        """Write the inventory of the next commands: these machines of the lab."""
        listed = subprocess.run((LAB, "inventory", "--name", self.lab.name), check=True, capture_output=True)
        found = json.loads(listed.stdout)
        variables = {name: found["_meta"]["hostvars"][name] for name in names}
        groups = {
            group: {"hosts": {name: variables[name] for name in entry["hosts"] if name in names}}
            for group, entry in found.items()
            if "hosts" in entry and set(entry["hosts"]) & set(names)
        }
        self._inventory.write_text(json.dumps(groups))

    def run(self, *argv: str, code: int = 0, inventory: bool = True) -> Done:
        """Run a command with the Cluster file, and with the inventory unless it takes none."""
        listed = self._inventory if inventory else None
        words = (*argv, "--config", str(self._config))
        return kubeboot(self.lab, *words, inventory=listed, code=code, **self.environment)

    @property
    def lock_file(self) -> Path:
        return self.directory / "lock.yaml"

    @property
    def _config(self) -> Path:
        return self.directory / "cluster.yaml"

    @property
    def _inventory(self) -> Path:
        return self.directory / "hosts.yaml"
