"""The rotation of the etcd CA, for clusters where etcd runs on the control planes.

etcd members and API servers read certificates for each new connection, but CAs only when they start.
"""

from __future__ import annotations

import dataclasses

from kubeboot.components.control_plane import api_server_pause, control_plane_pods
from kubeboot.components.etcd import stacked_etcd
from kubeboot.components.rotation import rotation_steps
from kubeboot.components.rotation.rotation_steps import Use
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Part
from kubeboot.operations.certs.rotate.plans.rotation import COMMAND, install_steps, node_ready
from kubeboot.plans.parts import part_of
from kubeboot.plans.pause import Pause, static_pod, with_order


def plan_accept(plan: Plan, node: NodeSettings, spec: ClusterSpec, use: Use) -> Plan:
    """Make a control plane's etcd member trust these CAs, and then its API server."""
    installed = install_steps(node, spec, rotation_steps.ETCD, use)
    kept = plan.only(
        lambda step: (
            part_of(step) is Part.ETCD or step.id in {control_plane_pods.API_SERVER, control_plane_pods.READY}
        )
    )
    pause = Pause("rotation", node, spec.api_server.bind_port)
    replaced = static_pod(plan, stacked_etcd.MANIFEST)
    lead = pause.move_leader(replaced, requires=(step.id for step in installed))
    stop, end = pause.stop(replaced, after={lead.id}, kubelet_stays=False)
    ended = pause.end_pods(replaced, end, names=api_server_pause.ETCD)
    kubelet = pause.start_kubelet(stacked_etcd.MANIFEST)
    back = pause.etcd_runs(kubelet.id)
    resume = pause.resume(control_plane_pods.API_SERVER)
    steps = with_order(
        kept.steps,
        {
            stacked_etcd.MANIFEST: (ended,),
            control_plane_pods.API_SERVER: (back,),
            control_plane_pods.READY: (resume,),
        },
    )
    ready = node_ready(node, resume.id, control_plane_pods.READY)
    made = (*installed, lead, stop, end, ended, *steps, kubelet, back, resume, ready)
    return dataclasses.replace(kept, command=COMMAND, steps=made)
