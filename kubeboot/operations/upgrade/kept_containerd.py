"""Checks an adopted machine before an upgrade replaces its user-installed containerd."""

from __future__ import annotations

from collections.abc import Iterator

from kubeboot.components.runtime.kept_containerd import config, unit
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.last_working import staged_path
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.host.api import HostView
from kubeboot.preflight.model import Finding
from kubeboot.steps.artifacts import EnsureBinary, EnsureImage

_OLDEST_SUPPORTED = "1.7"
"""containerd supports a direct upgrade to 2.3 from this minor."""


def _planned(plan: Plan) -> Iterator[tuple[unit.KeepUnitSettings, EnsureBinary]]:
    """Yield the steps for containerd's unit and executable if the machine was adopted."""
    steps = {step.id: step for step in plan.steps}
    keep, binary = steps.get(unit.STEP), steps.get("runtime/binary-containerd")
    if isinstance(keep, unit.KeepUnitSettings) and isinstance(binary, EnsureBinary):
        yield keep, binary


def preparation_steps(plan: Plan) -> tuple[Step, ...]:
    """Return steps that test the user's configuration with the staged copy of the new containerd."""
    return tuple(
        config.RequireReadableConfig(
            id="upgrade/containerd-config",
            title="Read config.toml with the new containerd",
            on=keep.on,
            requires=frozenset({"upgrade/binaries"}),
            executable=staged_path(installed.binary.sha256),
            unit=keep.unit,
        )
        for keep, installed in _planned(plan)
    )


def find_problems(host: HostView, plan: Plan, spec: ClusterSpec) -> Iterator[Finding]:
    """Report the unit settings that are kept. Anything that cannot be kept or would fail is an error."""
    for keep, installed in _planned(plan):
        if found := unit.read_replacement(host, keep.unit):
            yield from _find_in_unit(found, installed.binary.path)
            yield from _find_in_config(host, found.config, plan, spec)
            if (running := host.installed_versions().get("containerd", "")).lstrip("v").startswith("1.6."):
                yield Finding(
                    "ContainerdVersion",
                    f"containerd {running} will be upgraded to {installed.binary.version}, but containerd "
                    f"supports that upgrade only from {_OLDEST_SUPPORTED}",
                    f"install containerd {_OLDEST_SUPPORTED} first, or do not use --no-drain",
                    "warning",
                )


def _find_in_unit(found: unit.Replacement, executable: str) -> Iterator[Finding]:
    if not found.runs_containerd or found.after.command[:1] != (executable,):
        yield Finding(
            "ContainerdCommand",
            f"{found.command_file} starts {found.before.command[0]}, but the upgrade installs {executable}",
            f"change ExecStart to run {executable}, which can be a link to your containerd until the upgrade",
        )
    if names := dict.fromkeys(name for _, name, _ in found.kept):
        yield Finding(
            "ContainerdUnit",
            f"kubeboot's unit replaces {found.before.paths[0]}, which has custom {', '.join(names)}",
            f"no action is needed; these settings are kept in {unit.DROP_IN}",
            "warning",
        )


def _find_in_config(host: HostView, path: str, plan: Plan, spec: ClusterSpec) -> Iterator[Finding]:
    try:
        settings = config.read_settings(host, path)
    except ValueError as error:
        message = f"{path}, or a file that it imports, is not valid TOML: {error}"
        yield Finding("ContainerdConfig", message, "correct the file, or containerd will fail to restart")
        return
    for setting, instead in config.removed_settings(settings).items():
        yield Finding("ContainerdSetting", f"{path} sets {setting}, which containerd 2 has removed", instead)
    new = {step.image.component: step.image.name for step in plan.steps if isinstance(step, EnsureImage)}
    available = {*new.values(), *(image.name for image in host.images())}
    if config.sandbox_image(settings) is None and config.DEFAULT_SANDBOX not in available:
        yield Finding(
            "SandboxImage",
            f"{path} sets no sandbox image, so no pod can start until the new containerd has pulled "
            f"{config.DEFAULT_SANDBOX}",
            f'set sandbox_image = "{new.get("pause", "IMAGE")}" for the CRI plugin; in a version 3 file, set '
            "`sandbox` in `pinned_images` instead",
            "error" if spec.artifacts.is_offline else "warning",
        )
