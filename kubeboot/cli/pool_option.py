"""`--pool`, and the pools of the machine on which a command runs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubeboot.base import errors
from kubeboot.cli import options

if TYPE_CHECKING:
    from kubeboot.config.spec import ClusterSpec

option = options.list_option(
    "--pool", metavar="NAME", help="a pool of this machine; default: those that it is already in"
)


def placed(spec: ClusterSpec, names: tuple[str, ...] = (), *, is_claim: bool = False) -> ClusterSpec:
    """Return the spec for this machine. Whoever configures pools on a server also lists that server."""
    from kubeboot.config.rules import pool_members
    from kubeboot.config.spec import Placement

    for problem in pool_members.check_chosen(names):
        raise errors.UsageProblem(problem.message, hint=str(problem.fix or "correct the name"))
    return spec.placed(Placement(claimed=names) if is_claim else Placement(bool(names or spec.pools), names))
