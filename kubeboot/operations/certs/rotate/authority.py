"""The stages that rotate the Kubernetes CA, which affects every machine."""

from __future__ import annotations

import dataclasses
from functools import partial

from kubeboot.cluster.machine import cluster_access
from kubeboot.components.kubelet import certificate
from kubeboot.components.rotation.rotation_steps import Use
from kubeboot.config.node import NODE_ROLES
from kubeboot.engine.plan import Plan
from kubeboot.fleet.discovery import left_out, members
from kubeboot.fleet.runs.results import RunStopped
from kubeboot.fleet.runs.staged_run import node_of, plan_tasks
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.operations.certs.rotate import begin, checks
from kubeboot.operations.certs.rotate.plans import rotation_ca as plans
from kubeboot.operations.certs.rotate.stages import ClusterRotation
from kubeboot.pki import build, inspect


class KubernetesCaRotation(ClusterRotation):
    """A rotation of `ca`. It affects every machine, so none may be left out."""

    def distrust(self) -> None:
        """A control plane that was rolled back since the stage before must repeat that stage."""
        use = self._pairs.use(new=True, both=True)
        if lagging := [task.name for task in self._control_planes() if _has_other_signer(task, use.signer)]:
            self._use_signer(use.signer)
        spec, stage = self._run.factory.spec, "renewing credentials"
        for task in (self._tasks[name] for name in lagging):
            node = node_of(task)
            self._run_plan(task, plans.plan_accept(task.plan, node, spec, use, self._pairs.old), stage)
            self._stop_at_failure()
            self._run_when_healthy(task, plans.plan_credentials(task.plan, node, use.signer, spec), stage)
        super().distrust()

    def finish(self) -> None:
        self._spread_dns()
        super().finish()

    def _use(self, use: Use, stage: str) -> None:
        spec, known = self._run.factory.spec, self._cross_signer(use)
        self._run_all(
            (*self._control_planes(), *self._others()), stage, lambda task: plans.plan_kubelet(node_of(task))
        )
        for task in self._control_planes():
            self._run_when_healthy(task, plans.plan_accept(task.plan, node_of(task), spec, use, known), stage)
        self._run_all(self._others(), stage, lambda task: plans.plan_trust(node_of(task), use))
        self._await_servers(use)
        if not use.accepted:
            patch = checks.publish_only(use, checks.CLIENT_CA)
            self._cluster.api.patch_merge("v1", "ConfigMap", checks.TRUST_MAP, patch, KUBE_SYSTEM)
        for task in self._with_role(*NODE_ROLES):
            dial, address = task.machine.host.dial, node_of(task).address
            self._await(partial(checks.kubelet_problem, dial, address, self._pairs, use))

    def _renew(self, use: Use) -> None:
        """Renew the credentials of all machines. After this, their clients trust only the signing CA."""
        self._use_signer(use.signer)
        spec, stage = self._run.factory.spec, "renewing credentials"

        def plan(task: Task) -> Plan:
            return plans.plan_credentials(task.plan, node_of(task), use.signer, spec)

        for task in self._control_planes():
            self._run.disruptions.check([task])
            self._run_when_healthy(task, plan(task), stage)
        for wave in self._run.disruptions.waves(self._others()):
            for batch in self._run.disruptions.by_pools(wave):
                self._run_all(batch, stage, plan)
        if use.signer == self._pairs.new:
            self._run_on_lead(plans.plan_restarts(self._lead, use.signer, spec), "restarting the system pods")
            self._report_other_daemon_sets()

    def _cross_signer(self, use: Use) -> build.KeyPair | None:
        """Return the CA that may be the only one some pods trust: the other CA, and finally the old one."""
        if use.accepted:
            return use.accepted[0]
        return self._pairs.old if use.signer == self._pairs.new else None

    def _use_signer(self, signer: build.KeyPair) -> None:
        """Plan all machines for a cluster with this CA, and connect with a certificate signed by it."""
        cluster = self._cluster
        files = {**cluster.shared_files, "ca.crt": signer.certificate, "ca.key": signer.key}
        api = cluster_access.connect_with_ca_key(files, cluster.api.server, dialler=cluster.dialler.dial)
        facts = dataclasses.replace(cluster.facts, authority=signer.certificate)
        self._cluster = dataclasses.replace(cluster, api=api, shared_files=files, facts=facts)
        self._run.cluster, guard = self._cluster, self._run.disruptions.guard
        guard.checks = self._run.health_checks()  # They must read the Nodes with the new certificate too.
        self._tasks = plan_tasks(self._run, "KB_ROTATION")

    def _others(self) -> list[Task]:
        return self._with_role("load_balancer", "worker")

    def _require_renewed_elsewhere(self) -> None:
        """Stop if a machine has joined during this run, because it may have only the old CA."""
        cluster = self._cluster
        current = members.read(cluster.api, cluster.facts.spec, cluster.lead.view())
        if absent := [each for each in self._run.find_absent(self._tasks, current) if each.role != "etcd"]:
            raise RunStopped(f"{begin.describe_lockout(absent)}; {left_out.remedy(absent)}")


def _has_other_signer(task: Task, signer: build.KeyPair) -> bool:
    """The kubelet's certificate is among the last credentials that a control plane renews."""
    own = task.machine.host.read(certificate.CURRENT_LINK)
    return own is not None and not inspect.is_issued_by(own, signer.certificate)
