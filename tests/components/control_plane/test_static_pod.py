"""Container arguments and variables have their configured values after Kubernetes expands them."""

from __future__ import annotations

import re
from collections.abc import Mapping

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.config.spec import Argument, Component, Variable

SERVICES = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "KUBE_DNS_PORT_53_UDP_ADDR": "10.96.0.10"}


def expanded(text: str, variables: Mapping[str, str]) -> str:
    """Expand variable references as Kubernetes does (third_party/forked/golang/expansion)."""
    return re.sub(
        r"\$(\$|\(([^)]*)\))",
        lambda found: "$" if found[1] == "$" else variables.get(found[2], found[0]),
        text,
    )


def manifest(*values: str) -> tuple[list[str], list[str]]:
    """Return these values as a pod's manifest contains them, as arguments and as variables."""
    component = Component(
        extra_args=tuple(Argument(name="a", value=value) for value in values),
        extra_envs=tuple(Variable(name=f"V{n}", value=value) for n, value in enumerate(values)),
    )
    words = static_pod.build_command("etcd", (), component.extra_args)
    pod = StaticPod("etcd", "x", words, 0, (), (), (("cpu", "1m"),), ())
    found = yaml_text.load(static_pod.with_user_settings(pod, component).render(""))["spec"]["containers"][0]
    written = [word.removeprefix("--a=") for word in found["command"][1:]]
    return written, [variable["value"] for variable in found["env"]]


@pytest.mark.parametrize(
    "value",
    [
        "a$$b",
        "$$$",
        "$(V0)",
        "$(V1) $x",
        "$(KUBERNETES_SERVICE_HOST)",
        "$$(V0)",
        "$(KUBE_DNS_PORT_53_UDP_ADDR)$",
    ],
)
def test_the_process_receives_the_configured_values_literally(value: str) -> None:
    given = ("zero", value, "$(V0)$(V1)")
    command, environment = manifest(*given)
    known = dict(SERVICES)
    for n, text in enumerate(environment):
        known[f"V{n}"] = expanded(text, known)
    assert tuple(known[f"V{n}"] for n in range(3)) == given
    assert tuple(expanded(word, known) for word in command) == given


@pytest.mark.parametrize("value", ["a$b", "$(NOBODY)", "^x$", "$(", "p$1"])
def test_values_that_kubernetes_does_not_expand_are_not_escaped(value: str) -> None:
    """A manifest written by an earlier run stays unchanged, so its pod does not restart."""
    assert manifest(value) == ([value], [value])
