"""Every command in a message exists, and every flag exists on the command that the message is for."""

from __future__ import annotations

import collections
import functools
import re
from collections.abc import Iterator

import pytest

from kubeboot.cli.advice import Advice
from tests.every import every
from tests.hints import source
from tests.hints.mentions import COMMANDS, FLAGS, bare_flags, mistakes

pytestmark = pytest.mark.slow

EXCEPTIONS = {
    "it is printed only after the user has passed the flag": (
        "cluster.machine.cluster_access.read_file --kubeconfig",
        "cluster.state.key_advice.choose --keys-from",
        "cli.cluster_selection.Selection --limit",
        "cli.command._require_no_effect --dry-run",
        "components.optional_addons.removal.DeleteVolumes --delete-volumes",
        "operations.backup.gaps._provided_keys --ca-keys",
        "fleet.discovery.from_cluster.machine_at --from",
        "fleet.discovery.from_cluster.require_listed --from",
        "pki.kubeconfig._PRINT_KUBECONFIG --kubeconfig",
    ),
    "a command without --health-check needs no check, and one without --config is not told of a file": (
        "cluster.workloads.pool_checks.HealthChecks --config",
        "cluster.workloads.pool_checks.HealthChecks --health-check",
    ),
    "it completes a command from another string": (
        "operations.doctor.packet_filters.bypassed_tables --open-firewall",
        "operations.etcd.space.RoomAdvice --config",
        "fleet.runs.health.advise --force",
        "operations.upgrade.later_minors._bundle_command --also-version",
        "kube.records.rotation_record.Rotation --undo",
    ),
    "`plan` unmounts nothing": ("components.node.pod_mounts._unmount_volume --force-unmount",),
    "it is a flag of etcd": (
        "components.etcd.repair.ForceSingleMember --force-new-cluster",
        "components.etcd.repair.SingleMember --force-new-cluster",
    ),
    "the rendering of Cilium's chart replaces the hints of an import": (
        "cluster.charts.chart_objects.Release --values",
        "cluster.charts.chart_options._look_up --values",
        "cluster.charts.chart_options.choose --option",
        "cluster.charts.helm.LEAVE_PARTS_OUT --values",
        *(f"cluster.charts.helm._HINTS --{flag}" for flag in ("api-versions", "kubernetes-version")),
        *(f"cluster.charts.helm.{name} --set" for name in ("_HINTS", "_VALUES_HINT")),
        *(f"cluster.charts.helm.{name} --values" for name in ("_HINTS", "_VALUES_HINT")),
        "cluster.charts.import_chart._make_template --set",
    ),
    "it is part of the manual": ("config.reference._INTRO --config", "config.reference.markdown --config"),
    "`up` refers to this code without running it": (
        "cli.commands.init._certificate_key --upload-certs",
        "cli.options.token_option --token-file",
        "operations.kubeconfig.kubeconfig._name_taken --context",
    ),
}
"""The bare flags that a command can reach without having them, by the reason why that is correct."""
NEVER_NEEDED = {"upgrade node": FLAGS["upgrade apply"] & FLAGS["ssh"]}
"""`upgrade node` runs the code of `upgrade apply` on the local machine, without an inventory or a login."""


def messages(name: str) -> Iterator[str]:
    """Yield a definition's strings with flags, except for single words and scripts."""
    texts = source.definitions()[name].texts
    return (text for text in texts if "--" in text and " " in text and '"$' not in text)


@functools.cache
def missing_flags() -> dict[str, set[str]]:
    """Return the commands that can print a bare flag which they lack, by definition and flag."""
    found = collections.defaultdict(set)
    with_flags = {name for name in source.definitions() if any(messages(name))}
    for command, flags in FLAGS.items():
        callback = COMMANDS[command].callback
        assert callback is not None
        for name in source.reached_from(f"{callback.__module__}.{callback.__name__}") & with_flags:
            for text in messages(name):
                for flag in (
                    set(bare_flags(Advice(flags).adapt(text))) - flags - NEVER_NEEDED.get(command, set())
                ):
                    found[f"{name.removeprefix('kubeboot.')} {flag}"].add(command)
    return dict(found)


def test_named_commands_exist_and_have_their_flags() -> None:
    texts = [
        (name, text) for name, each in source.definitions().items() for text in each.texts if " " in text
    ]
    texts += source.templates()
    wrong = [f"{place}: {mistake} in {text!r}" for place, text in texts for mistake in mistakes(text)]
    assert not wrong, "\n".join(wrong)


def test_a_bare_flag_exists_on_every_command_that_can_print_it() -> None:
    """Name the command in the hint, or add the flag to kubeboot/cli/advice.py."""
    wrong = sorted(set(missing_flags()).difference(*EXCEPTIONS.values()))
    assert not wrong, "\n".join(f"{each}: {', '.join(sorted(missing_flags()[each]))}" for each in wrong)


def test_every_exception_is_needed() -> None:
    assert [each for listed in EXCEPTIONS.values() for each in listed if each not in missing_flags()] == []


@every("command", ("init.init", "join.join", "up.up", "preflight.preflight", "doctor.doctor", "adopt.adopt"))
def test_commands_are_known_to_reach_the_preflight_checks(command: str) -> None:
    assert "kubeboot.preflight.network.address" in source.reached_from(f"kubeboot.cli.commands.{command}")


@every(
    ("expression", "found"),
    [
        ('"run `kubeboot repair`"', "kubeboot repair"),
        ('"sudo kubeboot etcd defrag"', "kubeboot etcd defrag"),
        ('"run `kubeboot reset " f"{more} --all`"', "kubeboot reset --all"),
        ('f"{RESET} -i FILE"', "kubeboot reset -i"),
        ('"run init, join or up with --single"', "kubeboot join --single"),
        ('"run `kubeboot reset`, or use --force"', "--force"),
        ('"set it with --nod-name"', "--nod-name"),
    ],
)
def test_a_wrong_hint_is_found(expression: str, found: str) -> None:
    [text] = source.read_module("m", f'RESET = "kubeboot reset"\nHINT = {expression}')["m.HINT"].texts
    assert [*mistakes(text), *bare_flags(text)] == [found]


def test_a_hint_that_offers_an_inventory_also_offers_the_cluster_file() -> None:
    offer = re.compile(r"hosts\.ini|-i (INVENTORY|HOSTS|PATH)|(with|use|add) (-i|--inventory)\b|group kube_")
    about_ansible = ("kubeboot.inventory.ansible", "kubeboot.cli.habits.table.OTHER_FLAGS")
    wrong = [
        f"{name}: {text}"
        for name, definition in source.definitions().items()
        for text in definition.texts
        if offer.search(text)
        and not re.search("--config|`role: |Ansible", text)
        and not name.startswith(about_ansible)
    ]
    assert wrong == []
