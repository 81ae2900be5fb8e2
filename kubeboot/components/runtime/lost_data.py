"""The step that repairs containerd after files of its data directory were deleted."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.base import errors
from kubeboot.config import containerd
from kubeboot.engine.step import Blocked, Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.model import LostData
from kubeboot.steps import artifacts, kubelet_restart

STEP = "runtime/data"
_AGAIN = "and then run the same command again"


def describe(lost: Sequence[LostData]) -> str:
    """Return what is wrong with containerd's data."""
    return f"containerd cannot create containers, because {' and '.join(map(str, lost))}"


class ForgetLostData(Step):
    """Makes containerd forget the files that are gone, so that images are imported and unpacked again.

    It stops no container, and keeps every image that can still run. A damaged database is left to the user.
    """

    impact: Impact = Impact.RESTART

    def check(self, view: View, values: Values) -> Check:
        lost = view.host.lost_runtime_data()
        if any(each.is_database for each in lost):
            return Blocked(describe(lost), f"{containerd.set_aside_hint(lost[0].root)}, {_AGAIN}")
        return Drift(f"repair containerd's data: {'; '.join(map(str, lost))}", "change") if lost else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return kubelet_restart.UNDO

    def apply(self, target: Target, values: Values) -> None:
        with kubelet_restart.afterwards(target.host):  # it would wait for minutes after so many failures
            target.host.restart(containerd.UNIT)  # It creates its directories only when it starts.
            target.host.forget_lost_runtime_data()
            artifacts.end_api_server_without_etcd(target.host)
        if lost := target.host.lost_runtime_data():
            raise errors.KubebootError(
                f"{describe(lost)}, and running containers still use what was deleted",
                hint=f"run `sudo reboot` on {self.on}, {_AGAIN}",
                reason="KB_NOT_CONVERGED",
            )


def step(on: str) -> Step:
    """Return the step. The imports of images must follow it."""
    return ForgetLostData(
        id=STEP, title="Check containerd's data", on=on, requires=frozenset({"runtime/service"})
    )
