"""A control plane's address becomes a placeholder only where a component listens on it."""

from __future__ import annotations

import itertools

import pytest

from kubeboot.config import own_address
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ApiServer, Argument, ClusterSpec
from kubeboot.pki.addresses import url

SIMILAR = ("10.0.0.1", "10.0.0.11", "110.0.0.1", "fd00::1", "fd00::1:2", "fd00::11")


def test_only_the_whole_address_is_replaced() -> None:
    for old, new, other in itertools.permutations(SIMILAR, 3):
        urls = own_address.in_flag("listen-metrics-urls", f"{url(old, 1)},{url(other, 1)}", (old,))
        assert own_address.fill_in(urls, new) == f"{url(new, 1)},{url(other, 1)}"
        patch = '{{"host": "{}", "ip": "' + old + '"}}'
        assert own_address.fill_in(own_address.in_patch(patch.format(old), (old,)), new) == patch.format(new)


@pytest.mark.parametrize(
    ("name", "value", "are_lost", "is_replaced"),
    [
        ("bind-address", "10.0.0.1", False, True),
        ("service-account-issuer", "https://10.0.0.1", True, False),
        ("etcd-servers", "https://10.0.0.1:2379", False, False),
        ("etcd-servers", "https://10.0.0.1:2379", True, True),
    ],
)
def test_references_to_a_machine_are_kept(name: str, value: str, are_lost: bool, is_replaced: bool) -> None:
    spec = ClusterSpec(api_server=ApiServer(extra_args=(Argument(name=name, value=value),)))
    general = own_address.generalize(spec, ("10.0.0.1",), are_lost=are_lost)
    assert (general != spec) is is_replaced and not list(all_rules.check(general))
