"""Steps that every machine needs, whatever its role."""

from __future__ import annotations

import dataclasses

from kubeboot.artifacts.api import Source
from kubeboot.components.network import (
    docker_forwarding,
    firewall,
    network_policies,
    packet_rules,
    policy_gate,
    providers,
    restricted_ports,
)
from kubeboot.components.node import declared_files, kernel, pool_record, pool_steps, user_data_protection
from kubeboot.components.runtime import containerd, crictl, lost_data
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.steps import artifacts, files, selinux


def steps(spec: ClusterSpec, node: NodeSettings, source: Source) -> tuple[Step, ...]:
    """Return the steps for directories, binaries, kernel settings, firewall, containerd and images."""
    catalog = source.catalog()
    images = containerd.image_steps(spec, node, catalog, source)
    network = providers.of(spec)
    unused = providers.DIRECTORIES.difference(network.directories)
    unused = unused.union(files.CONTAINERD_DIRS if node.cri_socket else ())
    directories = tuple(path for path in files.DATA_DIRS if path not in unused)
    return (
        *files.data_dir_steps(node.name, directories),
        *((selinux.labels_step(node.name, directories),) if node.has_selinux else ()),
        *artifacts.verify_steps(node, catalog, source),
        *kernel.steps(spec, node),
        *kernel.service_route_steps(spec, node),
        *pool_steps.steps(node),
        *declared_files.steps(node),
        *pool_record.steps(spec, node),
        *network.machine_steps(node),
        *firewall.steps(spec, node),
        *containerd.steps(spec, node, catalog, source),
        *docker_forwarding.steps(spec, node),
        *containerd.registry_steps(spec, node),
        *crictl.steps(node, catalog, source),
        *(images if node.cri_socket else _with_repairs(images, node)),
        *network_policies.machine_steps(spec, node),
        *policy_gate.steps(spec, node),
        *packet_rules.steps(spec, node),
        *restricted_ports.steps(spec, node),
        *user_data_protection.machine_steps(spec, node),
    )


def _with_repairs(images: tuple[Step, ...], node: NodeSettings) -> tuple[Step, ...]:
    """Add the repairs of containerd's data. Only its own containerd is kubeboot's to restart."""
    steps = (*images, artifacts.unpack_step(node.name))
    if node.keeps_containerd:
        return steps
    first = (containerd.LOOK, steps[-1].id)
    ordered = (
        dataclasses.replace(step, requires=step.requires | {lost_data.STEP}) if step.id in first else step
        for step in steps
    )
    return (lost_data.step(node.name), *ordered)
