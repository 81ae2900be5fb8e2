"""Runs `doctor`'s checks after a command has failed, so that it prints a cause instead of a guess."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence

from kubeboot.base import errors, printable, read_only, retries, unknown
from kubeboot.base.errors import Symptom
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cli.runtime import Examined, Runtime
from kubeboot.cluster.machine import affiliation
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.local import LocalView
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.doctor import examination, symptoms
from kubeboot.operations.doctor.context import MachineAccess
from kubeboot.operations.doctor.examination import Diagnosis
from kubeboot.preflight.model import Finding

_MOST_EXAMINED = 8
"""If more Nodes fail, they probably share their cause."""
_MOST_SHOWN = 3


@dataclasses.dataclass(frozen=True)
class Explanation:
    """The causes of some symptoms. Without any, `guess` says what else is known."""

    causes: tuple[Finding, ...] = ()
    guess: str = ""

    @property
    def lines(self) -> list[str]:
        return [
            printable.lines(
                f"likely cause: [{each.name}] {each.host}: " + each.message.removeprefix(f"{each.host}: "),
                f"    fix: {each.hint}",
            )
            for each in self.causes
        ]


def add_to(error: errors.KubebootError, runtime: Runtime, *, is_local: bool) -> None:
    """Add the causes to an error. The first fix replaces its hint, apart from the alternatives."""
    if is_local and runtime.examined is None:
        runtime.examined = lambda: Examined(ClusterSpec())
    found, hint = explain(runtime, error.symptoms), error.hint or ""
    error.output = "\n".join(filter(None, (error.output, *found.lines))) or None
    if found.causes and not isinstance(error, errors.PreflightFailed):
        first, alternatives = found.causes[0], "".join(hint.partition("; or ")[1:])
        error.hint = f"for {first.host}: {first.hint}; then run the same command again{alternatives}"
    elif found.guess:
        error.hint = "; ".join(filter(None, (found.guess, hint)))


def explain(runtime: Runtime, found: Sequence[Symptom]) -> Explanation:
    """Return the causes of these symptoms, or else their guesses."""
    diagnosis = diagnose(runtime, {node for symptom in found for node in symptom.nodes})
    if diagnosis and (causes := symptoms.explaining(found, diagnosis)):
        return Explanation(causes[:_MOST_SHOWN])
    guesses = list(dict.fromkeys(each.guess for each in found if each.guess))[:_MOST_SHOWN]
    if diagnosis and (others := symptoms.others(found, diagnosis)):
        guesses.append(f"`kubeboot doctor` reports {shortened(others)}, which may be unrelated")
    return Explanation(guess="; ".join(("the cause is unknown", *guesses)) if guesses else "")


def diagnose(runtime: Runtime, nodes: Collection[str]) -> Diagnosis | None:
    """Examine the machines that the command has used. Return None if that is impossible or interrupted."""
    try:
        with retries.as_brief_command(), read_only.scope(is_thorough=True):
            found = unknown.attempt(lambda: runtime.examined and _examine(runtime, runtime.examined(), nodes))
    except (KeyboardInterrupt, errors.Interrupted):
        return None
    except Exception as error:  # A bug in a check must not take the place of the command's own error.
        if runtime.settings.debug:
            raise
        runtime.say(f"note: the examination has met a bug ({type(error).__name__}); --debug shows where")
        return None
    if isinstance(found, unknown.Unknown):
        runtime.say_safely(f"note: the machines cannot be examined: {found.why}")
        return None
    return found


def _examine(runtime: Runtime, examined: Examined, nodes: Collection[str]) -> Diagnosis | None:
    """Over SSH, examine these Nodes and one control plane; without Nodes, all control planes."""
    if examined.machines is None and not affiliation.has_cluster_files(LocalView()):
        return None
    runtime.say("looking for the cause")
    if examined.machines is None:
        access = MachineAccess(LocalView(), api=examined.api)
        return examination.examine(examined.spec, examined.kubeconfig or ADMIN_CONF, access)
    from kubeboot.fleet.discovery.members import node_name
    from kubeboot.operations.doctor import over_ssh

    inventory, prompter = examined.machines
    chosen = [each for each in inventory.machines if {each.name, node_name(each)} & {*nodes}][:_MOST_EXAMINED]
    planes = inventory.with_role("control_plane")
    chosen += planes[:1] if chosen else (*planes, *inventory.with_role("etcd"))
    return over_ssh.diagnose(inventory, prompter, examined.spec, list({each.name: None for each in chosen}))
