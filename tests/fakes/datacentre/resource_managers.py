"""The checkpoints of a kubelet's CPU and memory managers, as in `pkg/kubelet/cm` of Kubernetes."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.components.kubelet.kubelet_service import CONFIG_DIR
from tests.fakes.datacentre.programs import Crash

CPU, MEMORY = "/var/lib/kubelet/cpu_manager_state", "/var/lib/kubelet/memory_manager_state"


def restore(machine: Any, config: Mapping[str, Any], flags: Mapping[str, str]) -> None:
    """Write the missing checkpoints, and crash if one was written with other settings.

    The real static CPU policy survives other reserved CPUs if no pod holds them, which nobody can rely on.
    """
    for name in sorted(machine.listdir(CONFIG_DIR)):
        drop_in = machine.content(f"{CONFIG_DIR}/{name}") if name.endswith(".conf") else b""
        config = (
            {**config, **(yaml_text.load(drop_in.decode()) or {})} if b"ManagerPolicy" in drop_in else config
        )
    cpu = flags.get("cpu-manager-policy") or config.get("cpuManagerPolicy", "none")
    memory = flags.get("memory-manager-policy") or config.get("memoryManagerPolicy", "None")
    cpus = flags.get("reserved-cpus") or config.get("reservedSystemCPUs") or [_whole_cpus(config)]
    is_strict = config.get("cpuManagerPolicyOptions", {}).get("strict-cpu-reservation") == "true"
    states = {
        CPU: {"policyName": cpu, "defaultCpuSet": f"{cpus} {is_strict}" if cpu == "static" else ""},
        MEMORY: {
            "policyName": memory,
            "machineState": config["reservedMemory"] if memory == "Static" else {},
        },
    }
    for path, state in states.items():
        if not machine.content(path):
            machine.leave(path, json.dumps(state).encode())
        if json.loads(machine.content(path)) != state:
            raise Crash(f"could not restore state from checkpoint, please drain this node and delete {path}")


def _whole_cpus(config: Mapping[str, Any]) -> int:
    amounts = (str(config.get(each, {}).get("cpu", "0")) for each in ("kubeReserved", "systemReserved"))
    return -(
        -sum(int(each[:-1]) if each.endswith("m") else int(float(each) * 1000) for each in amounts) // 1000
    )
