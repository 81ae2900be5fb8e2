"""The check for keys of the etcd v2 API, which prevent etcd 3.6 from starting."""

from __future__ import annotations

from typing import ClassVar

from kubeboot.base import errors
from kubeboot.components.etcd import etcd_version, local_member, upgrade_snapshot
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import CONTAINER_PREFIX, StandaloneContainer

LAST_MINOR = "3.5"
"""The last minor version that can store v2 keys."""


class RequireEmptyV2Store(Step):
    """`etcdutl check v2store` passes on this machine's member. It only reads, so etcd keeps running."""

    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        return Drift("run `etcdutl check v2store`", no_impact=True) if _old_member(view.host) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        member = _old_member(target.host)
        if member is None:
            return
        command = ("etcdutl", "check", "v2store", "--data-dir", "/data")
        mounts = ((member.data_dir, "/data", "ro"),)
        container = StandaloneContainer(f"{CONTAINER_PREFIX}etcd-check", member.image, command, mounts)
        log = upgrade_snapshot.run_to_end(target.host, member, container)
        if "detected custom" in log:
            raise errors.KubebootError(
                f"the etcd member {member.name} holds keys of the v2 API, which prevent etcd 3.6 from "
                "starting; nothing was restarted",
                hint="Kubernetes does not use these keys. Run etcd with the flags enable-v2=true and "
                "snapshot-count=100 in etcd.extraArgs, delete the keys with `ETCDCTL_API=2 etcdctl rm -r "
                "KEY`, wait for its next snapshot, and remove both flags; then run the same command again",
                reason="KB_UPGRADE",
                output=log,
            )
        if "No custom content found" not in log:
            raise errors.KubebootError(
                f"`etcdutl check v2store` could not read {member.data_dir}; nothing was restarted",
                hint="run the same command again, or continue with `--ignore-preflight-errors EtcdV2Store`",
                reason="KB_UPGRADE",
                output=log,
            )


def _old_member(host: HostView) -> LocalMember | None:
    member = local_member.find_member(host)
    running = etcd_version.version_of_image(member.image) if member else ""
    return member if etcd_version.minor(running) == etcd_version.minor(LAST_MINOR) else None
