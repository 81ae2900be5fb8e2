"""The kubelet's service: binaries, configuration and units at the paths of kubeadm and its packages.

The user's own flags are read from /etc/default/kubelet (Debian, Ubuntu) and /etc/sysconfig/kubelet (the
families of RHEL and SUSE).
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.base import templating, yaml_text
from kubeboot.base.paths import KUBELET_DIR, MANIFEST_DIR
from kubeboot.components.kubelet import checkpoints, graceful_shutdown, pull_records, version_change
from kubeboot.components.kubelet.config import (
    can_ask_for_certificate,
    flags_env,
    node_config,
    pools_comment,
    with_pools,
)
from kubeboot.config import command_line, containerd, cri, derived, security
from kubeboot.config.node import NodeSettings
from kubeboot.config.patches import user_patches
from kubeboot.config.spec import ClusterSpec, Patch
from kubeboot.engine.step import Blocked, Check, ConfiguredUnit, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import Unit
from kubeboot.steps import artifacts, files, restarts, units

CONFIG = f"{KUBELET_DIR}/config.yaml"
CONFIG_DIR = f"{KUBELET_DIR}/config.yaml.d"
NODE_CONFIG = f"{CONFIG_DIR}/10-kubeboot.conf"
ADOPTED_CONFIG = f"{CONFIG_DIR}/20-adopted.conf"
"""An adopted machine's settings beyond the shared configuration. The file is user-managed afterwards."""
ENVIRONMENT_FILES = ("/etc/default/kubelet", "/etc/sysconfig/kubelet")
"""Files for users' own flags; the last one that sets KUBELET_EXTRA_ARGS counts."""
EXTRA_FLAGS_VARIABLE = "KUBELET_EXTRA_ARGS"
FLAGS_VARIABLE = "KUBELET_KUBEADM_ARGS"
INSTANCE_CONFIG = f"{KUBELET_DIR}/instance-config.yaml"
FLAGS = f"{KUBELET_DIR}/kubeadm-flags.env"
UNIT = restarts.KUBELET_UNIT
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
KUBEADM_FILE = f"/etc/systemd/system/{UNIT}.d/10-kubeadm.conf"
ADOPTED_UNIT = f"/etc/systemd/system/{UNIT}.d/11-adopted.conf"
"""The settings that an adopted machine had in the files replaced by UNIT_FILE and KUBEADM_FILE."""
SERVICE = "kubelet/service"
RUNS = ConfiguredUnit(UNIT, needs_restart=True)
READ = frozenset(
    {
        "kubelet/binary",
        "kubelet/unit",
        "kubelet/unit-kubeadm",
        "kubelet/config",
        "kubelet/node-config",
        "kubelet/flags",
        "kubelet/client-certificate",
        "kubeconfig/kubelet",
    }
)
"""The steps that write files which the kubelet reads only at startup. Each of them restarts it."""


def effective_environment_file(texts: Mapping[str, str]) -> str | None:
    """Return the file whose KUBELET_EXTRA_ARGS takes effect. `texts` has the content of ENVIRONMENT_FILES.

    An empty value counts too: the kubelet's RPM packages install /etc/sysconfig/kubelet with one.
    """
    for path in reversed(ENVIRONMENT_FILES):
        if command_line.read_variable(texts[path], EXTRA_FLAGS_VARIABLE) is not None:
            return path
    return None


class RunKubelet(units.EnsureUnit):
    """The kubelet runs with its current inputs, and has the flags of kubeadm-flags.env.

    systemd silently ignores that file if it cannot read it, as happens with a wrong SELinux label.
    """

    flags: str
    """The expected content of the file; it is read only if the kubelet has other flags."""

    def apply(self, target: Target, values: Values) -> None:
        checkpoints.delete_outdated(target.host)
        super().apply(target, values)

    def compare_process(self, host: HostView, unit: Unit) -> Drift | None:
        if drift := super().compare_process(host, unit):
            return drift
        if checkpoints.read_outdated(host):
            return Drift(f"restart {self.unit} without its outdated checkpoints", "change")
        if not _missing_flags(unit, self.flags):
            return None
        # the file may be the user's own, if its step is skipped
        missing = ", ".join(_missing_flags(unit, (host.read(FLAGS) or b"").decode(errors="replace")))
        if not missing:
            return None
        problem = f"runs without the flags of {FLAGS}: {missing}"
        if FLAGS_VARIABLE in unit.environment:
            hint = f"remove {FLAGS_VARIABLE} from the other files that `systemctl cat kubelet` lists"
        else:
            hint = (
                "systemd did not read that file: check that `systemctl cat kubelet` still has it as an "
                "EnvironmentFile; with SELinux, `ausearch -m avc -c systemd` shows a denial, and "
                f"{KUBELET_DIR} needs the label of the package container-selinux"
            )
        error = Blocked(
            f"the kubelet {problem}", f"{hint}; then run the same command again", "KB_KUBELET_FLAGS"
        )
        return Drift(f"restart {self.unit}: it {problem}", "change", if_persistent=error)


def _missing_flags(unit: Unit, text: str) -> list[str]:
    """Return the names of the flags in an environment file that the unit's process was not started with."""
    running = _plain_words(unit.environment.get(FLAGS_VARIABLE, ""))
    values = re.findall(rf"^{FLAGS_VARIABLE}=(.*)", text, re.MULTILINE)
    wanted = _plain_words(values[-1]) if values else []
    return list(dict.fromkeys(word.partition("=")[0] for word in wanted if word not in running))


def _plain_words(text: str) -> list[str]:
    """Split the text into words without quotes and backslashes, some of which systemd removes."""
    return re.sub(r"""["'\\]""", "", text).split()


def unit(catalog: Catalog, cri_socket: str = "") -> str:
    """Return kubelet.service. It starts kubeboot's containerd, but only waits for an external runtime."""
    network = "network-online.target"
    return templating.template(
        "systemd/kubelet.service.j2",
        kubelet=catalog.binary("kubelet").path,
        wants=(network,) if cri_socket else (network, containerd.UNIT),
        after=(network, *cri.UNITS) if cri_socket else (network, containerd.UNIT),
    )


def kubeadm_drop_in(catalog: Catalog, variables: tuple[tuple[str, str], ...] = ()) -> str:
    """Return kubeadm's drop-in, with the paths of the kubelet's files and its flags."""
    path = catalog.binary("kubelet").path
    return templating.template(
        "kubelet/10-kubeadm.conf.j2", kubelet=path, config_dir=CONFIG_DIR, variables=variables
    )


def patched_config(shared: str, patches: tuple[Patch, ...]) -> str:
    """Return this machine's config.yaml: the cluster's shared configuration with the user's patches.

    Without patches it is equal to the ConfigMap byte for byte, even if another version of kubeboot wrote
    that.
    """
    return yaml_text.dump(user_patches.apply(yaml_text.load(shared), patches)) if patches else shared


def pooled_config(text: str, spec: ClusterSpec, node: NodeSettings) -> str:
    """Return a configuration with the settings of the machine's pools; the same text if they change nothing.

    They are part of config.yaml, so every drop-in overrides them, and nothing remains when a pool loses one.
    """
    if not node.pools.kubelet:
        return text
    shared = yaml_text.load(text) or {}
    own = with_pools(shared, spec, node)
    return text if own == shared else yaml_text.dump(own)


def own_config(node: NodeSettings, config_text: str, version: str) -> str:
    """Return the configuration drop-in with this machine's own settings."""
    fields = node_config(node, yaml_text.load(config_text), version)
    return pools_comment(node, of_taints=True) + yaml_text.dump(fields)


def input_digest(config_text: str, node: NodeSettings, catalog: Catalog) -> str:
    """Return the digest of the kubelet's inputs."""
    return files.digest(
        catalog.binary("kubelet").sha256,
        unit(catalog, node.cri_socket),
        kubeadm_drop_in(catalog, node.memory_variables),
        config_text,
        own_config(node, config_text, catalog.kubernetes_version),
        flags_env(node),
    )


def resolv_conf(node: NodeSettings) -> str:
    """Return the content of kubeboot's own resolv.conf, or "" if the machine's file can be used."""
    if not node.nameservers:
        return ""
    lines = (*(f"nameserver {address}" for address in node.nameservers), *node.resolver_options)
    return "".join(f"{line}\n" for line in lines)


def steps(
    spec: ClusterSpec,
    node: NodeSettings,
    catalog: Catalog,
    source: Source,
    shared: str,
    requires: frozenset[StepRef] = frozenset(),
) -> tuple[Step, ...]:
    """Return the steps for the binaries, files and service. `shared` is the KubeletConfiguration in YAML.

    `requires` lists additional steps that must precede the kubelet's start (static pods).
    """
    patched = patched_config(shared, user_patches.for_target(spec, user_patches.KUBELET))
    text, unpatched = (pooled_config(each, spec, node) for each in (patched, shared))
    config = yaml_text.load(text) or {}
    gates = derived.kubelet_gates(config, node.kubelet_arguments)
    in_cloud = ("cloud-provider", "external") in node.kubelet_arguments
    node = dataclasses.replace(
        node,
        protects_kernel_defaults=security.is_on(spec),
        signs_serving_certificate=(in_cloud and "serverTLSBootstrap" not in spec.kubelet)
        or not can_ask_for_certificate(spec, gates),
    )
    reader = units.UnitReader(UNIT, input_digest(text, node, catalog))
    files = (*_unit_steps(node, catalog, reader), *_file_steps(unpatched, text, node, catalog, reader))
    enabled = _enable_step(node, files)
    shutdown = graceful_shutdown.steps(node, config)
    needed = {enabled.id, "kubelet/binary", "kubelet/client-certificate", "kubeconfig/kubelet"}
    needed |= {step.id for step in shutdown}
    needed |= {"pki/"} if node.role == "control_plane" else set()
    return (
        dataclasses.replace(
            artifacts.binary_step("kubelet/binary", node, catalog, source, "kubelet", reader),
            configures=RUNS,
            operation=version_change.ReplaceKubelet(
                node.name, spec.kubernetes_version, node.role == "worker"
            ),
        ),
        artifacts.binary_step("kubelet/kubectl", node, catalog, source, "kubectl"),
        *files,
        enabled,
        *shutdown,
        _service_step(
            node, reader, frozenset({*needed, "kernel/", "runtime/", *enabled.requires, *requires})
        ),
        pull_records.step(node, catalog),
    )


class EnsureManifestDir(files.EnsureDir):
    """The static pod directory exists, in any mode. Without it, the kubelet logs an error every second."""

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.stat(self.path) else super().check(view, values)


def manifest_dir_step(node: NodeSettings) -> Step:
    """Return the step for a machine on which no static pod's manifest creates the directory."""
    return EnsureManifestDir(
        id="kubelet/manifest-dir",
        title="Create the directory for static pods",
        on=node.name,
        path=MANIFEST_DIR,
        requires=frozenset({"kubelet/unit"}),
    )


def _enable_step(node: NodeSettings, files: tuple[Step, ...]) -> Step:
    return units.EnsureEnabled(
        id="kubelet/enabled",
        title="Enable the kubelet at boot",
        on=node.name,
        requires=frozenset(step.id for step in files),
        unit=UNIT,
    )


def _service_step(node: NodeSettings, reader: units.UnitReader, requires: frozenset[StepRef]) -> Step:
    return RunKubelet(
        id=SERVICE,
        title="Run the kubelet",
        on=node.name,
        requires=requires,
        triggered_by=READ,
        enable=False,
        unit=UNIT,
        digest=reader.digest,
        flags=flags_env(node),
        settle=restarts.UnitRuns(UNIT),
        rollback_on_failure=True,
    )


def unit_step(node: NodeSettings, catalog: Catalog, reader: units.UnitReader) -> Step:
    """Return the step that writes the unit file."""
    return files.EnsureUnitFile(
        id="kubelet/unit",
        title="Write the kubelet's unit",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=UNIT_FILE,
        data=unit(catalog, node.cri_socket).encode(),
        mode=0o600,
        unit=UNIT,
        reader=reader,
        configures=RUNS,
    )


def _unit_steps(node: NodeSettings, catalog: Catalog, reader: units.UnitReader) -> tuple[Step, ...]:
    after_unit = frozenset({"kubelet/unit"})
    return (
        unit_step(node, catalog, reader),
        file_step(node, "kubelet/unit-kubeadm", "Write the kubelet's systemd drop-in", KUBEADM_FILE,
              kubeadm_drop_in(catalog, node.memory_variables), reader),
        dataclasses.replace(
            artifacts.inputs_step("kubelet/inputs", node, UNIT, reader.digest, after_unit), configures=RUNS
        ),
    )  # fmt: skip


def _file_steps(
    unpatched: str, text: str, node: NodeSettings, catalog: Catalog, reader: units.UnitReader
) -> tuple[Step, ...]:
    # instance-config.yaml is not read by the kubelet: `kubeadm upgrade node` merges it into config.yaml
    instance = yaml_text.dump({"containerRuntimeEndpoint": node.runtime_endpoint})
    table = (
        (
            "kubelet/node-config",
            "Write the kubelet's node-specific configuration",
            NODE_CONFIG,
            own_config(node, text, catalog.kubernetes_version),
        ),
        ("kubelet/instance-config", "Write kubeadm's instance configuration", INSTANCE_CONFIG, instance),
        ("kubelet/flags", "Write the kubelet's flags", FLAGS, flags_env(node)),
    )
    config = file_step(
        node, "kubelet/config", "Write the kubelet's shared configuration", CONFIG, text, reader
    )
    steps = (
        dataclasses.replace(config, unpatched=unpatched),
        *(file_step(node, *row, reader if row[0] in READ else None) for row in table),
    )
    if not node.nameservers:
        return steps
    resolver = files.EnsureFile(
        id="kubelet/resolv-conf",
        title="Write the pods' resolv.conf",
        on=node.name,
        requires=frozenset({"kubelet/unit"}),
        path=node.resolv_conf,
        data=resolv_conf(node).encode(),
    )
    return (*steps, resolver)


def file_step(
    node: NodeSettings, step_id: str, title: str, path: str, text: str, reader: units.UnitReader | None
) -> files.EnsureFile:
    """Return the step for a kubelet file. `reader` is set if the kubelet reads the file only at startup."""
    return files.EnsureFile(
        id=step_id,
        title=title,
        on=node.name,
        requires=frozenset({"kubelet/unit"}),
        path=path,
        data=text.encode(),
        mode=0o600,
        reader=reader,
        configures=RUNS if reader else None,
    )
