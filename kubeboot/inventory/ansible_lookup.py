"""A lookup plugin that Ansible runs for `ansible_values`: it evaluates variables as a play would.

It runs in Ansible's Python, which may be as old as 3.8, so it imports nothing from kubeboot. The values are
written to a pipe, so that no password reaches an Ansible callback, log or file.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ansible import constants
from ansible.plugins import loader
from ansible.plugins.lookup import LookupBase


class LookupModule(LookupBase):  # type: ignore[misc]
    """`lookup('kubeboot.inventory.values', REQUEST, PIPE)`."""

    def run(self, terms: list[Any], variables: Any = None, **_: Any) -> list[str]:  # noqa: ANN401 - Ansible's
        """Evaluate the variables. `terms` holds the request's path and the file descriptor for the reply."""
        request = json.loads(Path(terms[0]).read_text(encoding="utf-8"))
        values: dict[str, dict[str, Any]] = {}
        failures: dict[str, dict[str, str]] = {}
        omitted = (variables.get("omit"), "<<Omit>>")  # until ansible-core 2.18, and since then
        for host, names in request["variables"].items():
            host_variables = variables["hostvars"][host]
            for name in names:
                try:
                    value = host_variables[name]
                    values.setdefault(host, {})[name] = None if str(value) in omitted else _plain(value)
                except Exception as error:  # whatever filters, lookups and vaults raise
                    failures.setdefault(host, {})[name] = str(error)
        settings = {name: _setting(*option) for name, option in request["settings"].items()}
        reply = {"values": values, "failures": failures, "settings": settings}
        with os.fdopen(int(terms[1]), "w", encoding="utf-8") as pipe:
            json.dump(reply, pipe)
        return []


def _setting(option: str, plugin: Mapping[str, str]) -> Any:  # noqa: ANN401 - of any type
    """Return an option's value from ansible.cfg or the environment, or None if it has the default."""
    if plugin:  # loading it defines its options
        getattr(loader, f"{plugin['plugin_type']}_loader").get(plugin["plugin_name"], class_only=True)
    # The lookup `config` shows the origin only since ansible-core 2.16.
    value, origin = constants.config.get_config_value_and_origin(option, variables={}, **plugin)
    return None if origin == "default" else _plain(value)


def _plain(value: Any) -> Any:  # noqa: ANN401 - of any type
    """Convert a value to JSON types. Ansible evaluates an item when it is read, and decrypts it in `str`."""
    if isinstance(value, Mapping):
        return {_plain(key): _plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, set)):
        return [_plain(item) for item in value]
    return value if value is None or isinstance(value, (bool, int, float)) else str(value)
