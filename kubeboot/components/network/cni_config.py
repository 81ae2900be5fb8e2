"""flannel's CNI configuration: a regular file, which Multus reads and to which Istio adds its plugin.

A Node is ready for pods as soon as the file exists. So a service moves it to /run at boot, and flannel's
postStart hook puts it back.
"""

from __future__ import annotations

import hashlib
import json
import posixpath
from typing import Any

from kubeboot.base import malformed, templating
from kubeboot.config import containerd, cri
from kubeboot.config.node import NodeSettings
from kubeboot.engine.edits.guard import COPIES_DIR
from kubeboot.engine.journal import DIR_MODE
from kubeboot.engine.step import Check, Drift, Ok, Semaphore, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget, HostView
from kubeboot.steps import files, units

RUN_DIR = "/run/flannel"
SUBNET_FILE = f"{RUN_DIR}/subnet.env"
PATH = "/etc/cni/net.d/10-flannel.conflist"
SAVED = f"{RUN_DIR}/10-flannel.conflist"
"""The file's location from boot until flannel runs."""
UNIT = "kubeboot-cni-config.service"
GATE = "kubeboot-policy-gate"
"""The IPAM plugin of policy_gate.py, which adds it to the file."""
SEMAPHORES = frozenset({Semaphore("host", "cni-config")})
_VERSIONS = ("0.3.1", "0.4.0", "1.0.0")
"""The CNI specification versions that are kept: an adopted cluster or chained plugin may use a later one."""


def _parse(data: bytes | None) -> dict[str, Any] | None:
    """Parse a network configuration list. Return None if the file is missing or damaged."""
    try:
        config: dict[str, Any] = malformed.load_json(data or b"")
        return config if all(isinstance(plugin["type"], str) for plugin in config["plugins"]) else None
    except (ValueError, LookupError, TypeError):
        return None


def has_subnet_file(host: HostView) -> bool:
    """Return whether the subnet file exists. flannel replaces a link with a file when it runs."""
    stat = host.stat(SUBNET_FILE)
    return stat is not None and stat.kind != "link"


def _current(host: HostView) -> bytes | None:
    """flannel's hook may move the file between the first two reads."""
    return host.read(PATH) or host.read(SAVED) or host.read(PATH)


def _flannel_plugin(config: dict[str, Any] | None) -> dict[str, Any]:
    return next((each for each in (config or {}).get("plugins", ()) if each["type"] == "flannel"), {})


def has_gate(host: HostView) -> bool:
    """Return whether flannel's plugin gets its addresses from `GATE`."""
    return _flannel_plugin(_parse(_current(host))).get("ipam") == {"type": GATE}


def write_gate(host: HostTarget, is_wanted: bool) -> None:
    """Add or remove `GATE`, and keep the rest of a usable file. Until flannel runs, it waits in /run."""
    data = _current(host)
    config = _parse(data)
    is_usable = bool(_flannel_plugin(config))
    if data and (not is_usable or (is_wanted and "ipam" in _flannel_plugin(config))):
        _keep_copy(host, data)
    if not is_usable:
        config = _parse(content(host))
    plugin = _flannel_plugin(config)
    plugin.pop("ipam", None)
    plugin.update({"ipam": {"type": GATE}} if is_wanted else {})
    host.write(PATH if host.stat(PATH) else SAVED, f"{json.dumps(config, indent=2)}\n".encode())


def content(host: HostView) -> bytes:
    """Return kubeboot's configuration with any plugins chained by other tools, keeping their formatting."""
    template = templating.template("flannel/cni-conf.json").encode()
    data = _current(host)
    own, current = json.loads(template), _parse(data)
    if data is None or current is None:
        return template
    if _flannel_plugin(current).get("ipam") == {"type": GATE}:
        own["plugins"][0]["ipam"] = {"type": GATE}
    if current.get("cniVersion") in _VERSIONS:
        own["cniVersion"] = current["cniVersion"]
    own_types = {plugin["type"] for plugin in own["plugins"]}
    chained = [plugin for plugin in current["plugins"] if plugin["type"] not in own_types]
    if own == {**current, "plugins": [plugin for plugin in current["plugins"] if plugin not in chained]}:
        return data
    return f"{json.dumps({**own, 'plugins': [*own['plugins'], *chained]}, indent=2)}\n".encode()


class EnsureCniConfig(Step):
    """If flannel has run since boot, its CNI configuration is a regular file with flannel's plugins."""

    def check(self, view: View, values: Values) -> Check:
        if not has_subnet_file(view.host):
            return Ok()
        stat = view.host.stat(PATH)
        if stat is None:
            return Drift(f"create {PATH}")
        current, wanted = view.host.read(PATH), content(view.host)
        if current is not None and current != wanted:
            warning = (
                f"{PATH} was edited outside of kubeboot, and this run keeps only added plugins; "
                f"a copy is in {_copy_path(current)}; put other settings into a file whose name sorts first"
            )
            diff = files.unified_diff(PATH, current, wanted)
            return Drift(f"change {PATH}", "change", diff, warning=warning if current else "")
        return Drift(f"change {PATH} from a link to a file", "change") if stat.kind == "link" else Ok()

    def apply(self, target: Target, values: Values) -> None:
        current, wanted = target.host.read(PATH), content(target.host)
        if current and current != wanted:
            _keep_copy(target.host, current)
        target.host.write(PATH, wanted)
        target.host.remove(SAVED)


def _keep_copy(host: HostTarget, data: bytes) -> None:
    host.mkdir(COPIES_DIR, DIR_MODE)
    host.write(_copy_path(data), data, 0o600)


def _copy_path(data: bytes) -> str:
    """Return the path for a backup copy. The engine keeps none, because flannel also writes this file."""
    return f"{COPIES_DIR}/{posixpath.basename(PATH)}.{hashlib.sha256(data).hexdigest()[:8]}"


def file_step(node: NodeSettings) -> Step:
    """Return the step that repairs the file."""
    title = "Check flannel's CNI configuration"
    return EnsureCniConfig(id="node/cni-config", title=title, on=node.name, semaphores=SEMAPHORES)


def boot_steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the service that moves the file at boot."""
    text = templating.template(
        "systemd/kubeboot-cni-config.service.j2",
        runtime=" ".join(cri.UNITS) if node.cri_socket else containerd.UNIT,
        config=PATH, saved=SAVED, subnet_file=SUBNET_FILE, run_dir=RUN_DIR,
    )  # fmt: skip
    unit = files.EnsureUnitFile(
        id="node/cni-unit",
        title="Write the service that makes pods wait for flannel",
        on=node.name,
        path=f"/etc/systemd/system/{UNIT}",
        data=text.encode(),
        unit=UNIT,
    )
    enabled = units.EnsureEnabled(
        id="node/cni-enabled",
        title="Make pods wait for flannel after a boot",
        on=node.name,
        requires=frozenset({unit.id}),
        unit=UNIT,
    )
    return (unit, enabled)
