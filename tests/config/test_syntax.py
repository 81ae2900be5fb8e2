"""Names, endpoints, CIDRs and phases: any text is either parsed or refused with a suggested fix."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.config import phases, syntax
from kubeboot.pki import addresses


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("a.b:1", ("a.b", 1)),
        ("a", ("a", 8443)),
        ("[::1]:2", ("::1", 2)),
        ("[::1]", ("::1", 8443)),
        ("10.0.0.1:65535", ("10.0.0.1", 65535)),
    ],
)
def test_endpoints(text: str, found: tuple[str, int]) -> None:
    assert syntax.split_endpoint(text, 8443) == found


@given(st.text(max_size=40))
def test_any_endpoint_is_parsed_or_refused(text: str) -> None:
    try:
        host, port = syntax.split_endpoint(text)
    except ValueError as wrong:
        assert str(wrong)
    else:
        assert syntax.check_host(host) is None
        assert port is None or 1 <= port <= 65535


@pytest.mark.parametrize("port", ["0", "65536", "²", "9" * 5000, "+1", " 1", "", "1\n"])
def test_an_invalid_port_is_refused(port: str) -> None:
    assert not syntax.is_port(port)
    with pytest.raises(ValueError):
        syntax.split_endpoint(f"10.0.0.1:{port}")
    assert not addresses.is_address_and_port(f"10.0.0.1:{port}")


@given(st.text(max_size=30))
def test_no_text_makes_a_syntax_check_raise_an_exception(text: str) -> None:
    rules_ = (
        syntax.check_label, syntax.check_subdomain, syntax.check_label_key, syntax.check_label_value,
        syntax.check_variable_name, syntax.check_host, syntax.check_san, syntax.check_absolute_path,
        syntax.check_token_id, syntax.parse_cidr, syntax.check_repository, syntax.parse_ip,
    )  # fmt: skip
    for rule in rules_:
        rule(text)


@given(st.ip_addresses(v=4), st.integers(0, 32))
def test_a_cidr_is_accepted_or_has_a_suggested_fix_that_is_valid(address: Any, prefix: int) -> None:
    _, wrong, fix = syntax.parse_cidr(f"{address}/{prefix}")
    if wrong is not None:
        assert fix is not None
        assert syntax.parse_cidr(fix.removeprefix("write it as "))[1] is None


@pytest.mark.parametrize(
    ("names_", "found"),
    [
        (["dns"], {"dns"}),
        (["dns/answers"], {"dns/answers"}),
        (["addon/coredns"], {"dns"}),
        (["addon"], {"dns", "proxy"}),
        (["upload-certs"], set()),
        (["mark-control-plane", "preflight"], {"node/mark", "preflight"}),
    ],
)
def test_phases(names_: list[str], found: set[str]) -> None:
    assert phases.resolve(names_) == (found, [])


def test_unknown_phases_are_all_named() -> None:
    _, wrong = phases.resolve(["dnss", "nonsense", "dns"])
    assert wrong[0].fix == "did you mean `dns`?"
    assert len(wrong) == 2


def test_every_kubeadm_init_phase_is_recognized() -> None:
    """Every top-level phase of `kubeadm init` can be skipped by name."""
    known = (
        "preflight", "certs", "kubeconfig", "etcd", "control-plane", "kubelet-start", "wait-control-plane",
        "upload-config", "upload-certs", "mark-control-plane", "bootstrap-token", "kubelet-finalize",
        "addon", "show-join-command",
    )  # fmt: skip
    for phase in known:
        assert phases.resolve([phase])[1] == []
