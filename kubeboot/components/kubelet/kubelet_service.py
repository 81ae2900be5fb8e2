"""The kubelet's service: binaries, configuration and units at the paths of kubeadm and its packages.

The user's own flags are read from /etc/default/kubelet (Debian, Ubuntu) and /etc/sysconfig/kubelet (RHEL
family).
"""

from __future__ import annotations

import dataclasses

from kubeboot import render
from kubeboot.artifacts.api import Catalog, Source
from kubeboot.components.kubelet import pull_records
from kubeboot.components.kubelet.config import can_ask_for_certificate, flags_env, node_config
from kubeboot.config import containerd, derived, security
from kubeboot.config.node import NodeSettings
from kubeboot.config.patches import user_patches
from kubeboot.config.spec import ClusterSpec, Patch
from kubeboot.engine.step import ConfiguredUnit, Step, StepRef
from kubeboot.steps import artifacts, files, restarts, units

DATA_DIR = "/var/lib/kubelet"
CONFIG = f"{DATA_DIR}/config.yaml"
CONFIG_DIR = f"{DATA_DIR}/config.yaml.d"
NODE_CONFIG = f"{CONFIG_DIR}/10-kubeboot.conf"
ADOPTED_CONFIG = f"{CONFIG_DIR}/20-adopted.conf"
"""What an adopted machine's configuration had beyond the shared one. It is its owner's from then on."""
ENVIRONMENT_FILES = ("/etc/default/kubelet", "/etc/sysconfig/kubelet")
"""Files for users' own flags; the last one that sets KUBELET_EXTRA_ARGS counts."""
INSTANCE_CONFIG = f"{DATA_DIR}/instance-config.yaml"
FLAGS = f"{DATA_DIR}/kubeadm-flags.env"
UNIT = restarts.KUBELET_UNIT
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
KUBEADM_FILE = f"/etc/systemd/system/{UNIT}.d/10-kubeadm.conf"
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
"""The steps that write what the kubelet reads only when it starts: each of them restarts it."""


def unit(catalog: Catalog) -> str:
    """kubelet.service."""
    return render.template(
        "systemd/kubelet.service.j2", kubelet=catalog.binary("kubelet").path, runtime=containerd.UNIT
    )


def kubeadm_drop_in(catalog: Catalog) -> str:
    """kubeadm's drop-in, with the paths of the kubelet's files and its flags."""
    path = catalog.binary("kubelet").path
    return render.template("kubelet/10-kubeadm.conf.j2", kubelet=path, config_dir=CONFIG_DIR)


def patched_config(shared: str, patches: tuple[Patch, ...]) -> str:
    """This machine's config.yaml: the cluster's shared configuration with the user's patches.

    Without patches it is equal to the ConfigMap byte for byte, even if another version of kubeboot wrote
    that.
    """
    return render.dump(user_patches.apply(render.load(shared), patches)) if patches else shared


def own_config(node: NodeSettings, config_text: str, version: str) -> str:
    """The configuration drop-in with this machine's own settings."""
    return render.dump(node_config(node, render.load(config_text), version))


def input_digest(config_text: str, node: NodeSettings, catalog: Catalog) -> str:
    """The digest of the kubelet's inputs."""
    return files.digest(
        catalog.binary("kubelet").sha256,
        unit(catalog),
        kubeadm_drop_in(catalog),
        config_text,
        own_config(node, config_text, catalog.kubernetes_version),
        flags_env(node),
    )


def resolv_conf(node: NodeSettings) -> str:
    """The content of kubeboot's own resolv.conf; empty where the machine's can be used."""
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
    """Binaries, files, service. `shared` is the cluster's KubeletConfiguration in YAML.

    `requires`: further steps without which it does not start (static pods).
    """
    text = patched_config(shared, user_patches.for_target(spec, user_patches.KUBELET))
    gates = derived.kubelet_gates(render.load(text) or {}, node.kubelet_arguments)
    in_cloud = ("cloud-provider", "external") in node.kubelet_arguments
    node = dataclasses.replace(
        node,
        protects_kernel_defaults=security.is_on(spec),
        signs_serving_certificate=(in_cloud and "serverTLSBootstrap" not in spec.kubelet)
        or not can_ask_for_certificate(spec, gates),
    )
    reader = units.UnitReader(UNIT, input_digest(text, node, catalog))
    files = (*_unit_steps(node, catalog, reader), *_file_steps(text, node, catalog, reader))
    enabled = _enable_step(node, files)
    needed = {enabled.id, "kubelet/binary", "kubelet/client-certificate", "kubeconfig/kubelet"}
    needed |= {"pki/"} if node.role == "control_plane" else set()
    return (
        dataclasses.replace(
            artifacts.binary_step("kubelet/binary", node, catalog, source, "kubelet", reader), configures=RUNS
        ),
        artifacts.binary_step("kubelet/kubectl", node, catalog, source, "kubectl"),
        *files,
        enabled,
        _service_step(
            node, reader, frozenset({*needed, "kernel/", "runtime/", *enabled.requires, *requires})
        ),
        pull_records.step(node, catalog),
    )


def _enable_step(node: NodeSettings, files: tuple[Step, ...]) -> Step:
    return units.EnsureEnabled(
        id="kubelet/enabled",
        title="Start the kubelet at boot",
        on=node.name,
        requires=frozenset(step.id for step in files),
        unit=UNIT,
    )


def _service_step(node: NodeSettings, reader: units.UnitReader, requires: frozenset[StepRef]) -> Step:
    return units.EnsureUnit(
        id=SERVICE,
        title="Run the kubelet",
        on=node.name,
        requires=requires,
        triggered_by=READ,
        enable=False,
        unit=UNIT,
        digest=reader.digest,
        settle=restarts.UnitRuns(UNIT),
        rollback_on_failure=True,
    )


def unit_step(node: NodeSettings, catalog: Catalog, reader: units.UnitReader) -> Step:
    """The step that writes the unit."""
    return files.EnsureUnitFile(
        id="kubelet/unit",
        title="Write the kubelet's unit",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=UNIT_FILE,
        data=unit(catalog).encode(),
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
              kubeadm_drop_in(catalog), reader),
        dataclasses.replace(
            artifacts.inputs_step("kubelet/inputs", node, UNIT, reader.digest, after_unit), configures=RUNS
        ),
    )  # fmt: skip


def _file_steps(
    text: str, node: NodeSettings, catalog: Catalog, reader: units.UnitReader
) -> tuple[Step, ...]:
    # instance-config.yaml is not read by the kubelet: `kubeadm upgrade node` merges it into config.yaml
    instance = render.dump({"containerRuntimeEndpoint": containerd.ENDPOINT})
    table = (
        ("kubelet/config", "Write the kubelet's shared configuration", CONFIG, text),
        (
            "kubelet/node-config",
            "Write the kubelet's own configuration",
            NODE_CONFIG,
            own_config(node, text, catalog.kubernetes_version),
        ),
        ("kubelet/instance-config", "Write kubeadm's instance configuration", INSTANCE_CONFIG, instance),
        ("kubelet/flags", "Write the kubelet's flags", FLAGS, flags_env(node)),
    )
    steps = tuple(file_step(node, *row, reader if row[0] in READ else None) for row in table)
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
) -> Step:
    """The step for one of its files. `reader`: the kubelet reads the file only when it starts."""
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
