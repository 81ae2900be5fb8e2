"""The stages that rotate the CA of the etcd members and their clients."""

from __future__ import annotations

import dataclasses
from functools import partial

from kubeboot.components.rotation import rotation_steps
from kubeboot.components.rotation.rotation_steps import Use
from kubeboot.fleet.runs.staged_run import node_of, plan_tasks
from kubeboot.operations.certs.rotate import checks
from kubeboot.operations.certs.rotate.plans import rotation
from kubeboot.operations.certs.rotate.plans import rotation_etcd as plans
from kubeboot.operations.certs.rotate.stages import ClusterRotation
from kubeboot.pki import build


class EtcdRotation(ClusterRotation):
    """A rotation of `etcd-ca` for an etcd on the control planes. The members restart one at a time."""

    def _use(self, use: Use, stage: str) -> None:
        self._trust_both(use.signer)
        spec = self._run.factory.spec
        accepts_both = bool(use.accepted) and use.signer == self._pairs.new
        for task in self._control_planes():
            node = node_of(task)
            plan = (
                rotation.plan_use(task.plan, node, spec, rotation_steps.ETCD, use)
                if accepts_both
                else plans.plan_accept(task.plan, node, spec, use)
            )
            self._run.disruptions.check([task])
            self._run_when_healthy(task, plan, stage)
        for task in self._control_planes():
            address = node_of(task).address
            self._await(partial(checks.member_problem, self._cluster, address, self._pairs, use))

    def _renew(self, use: Use) -> None:
        """Do nothing. All certificates are on control planes, and are renewed with the stage's files."""

    def _trust_both(self, signer: build.KeyPair) -> None:
        """Connect with a certificate that all members accept, and trust members signed by either CA."""
        both = b"".join(pair.certificate for pair in (signer, self._pairs.old, self._pairs.new))
        cluster = self._cluster
        files = {**cluster.shared_files, "etcd/ca.crt": both, "etcd/ca.key": signer.key}
        self._cluster = self._run.cluster = dataclasses.replace(cluster, shared_files=files)
        self._tasks = plan_tasks(self._run, "KB_ROTATION")
