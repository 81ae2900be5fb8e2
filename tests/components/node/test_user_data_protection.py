"""Which machines keep their pods from the metadata service. The addresses are checked only as text."""

from __future__ import annotations

import base64
import datetime
import gzip
import itertools
import json
import textwrap
from collections.abc import Callable

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.network.metadata_block import SCRIPT, UNIT, UNIT_FILE
from kubeboot.components.node import first_boot, user_data_copies
from kubeboot.config.problems import ConfigProblems
from kubeboot.kube.bootstrap.bootstrap_tokens import StoredToken, to_secret
from kubeboot.pki import tokens
from tests.fakes import tls
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import Cluster, created
from tests.fakes.typed import read
from tests.variants import long

TOKEN, EXPIRED = "abcdef.0123456789abcdef", "oldold.0123456789abcdef"
USER_DATA = "/var/lib/cloud/instances/i-1/user-data.txt"
ENCODINGS: dict[str, Callable[[str], str]] = {
    "plain": lambda text: text,
    "block": lambda text: yaml_text.dump({"write_files": [{"content": text}]}),
    "json": lambda text: json.dumps({"content": text}),
    "b64": lambda text: f"content: {base64.b64encode(text.encode()).decode()}\npath: /a\n",
    "gz+b64": lambda text: f"content: {base64.b64encode(gzip.compress(text.encode())).decode()}\npath: /a\n",
    "mime": lambda text: (
        "Encoding: base64\n\n" + textwrap.indent(base64.encodebytes(text.encode()).decode(), " ")
    ),
}


@pytest.mark.parametrize("is_compressed", [False, True])
def test_secrets_are_found_in_every_encoding(is_compressed: bool) -> None:
    authority = tls.authority()
    secrets = f"{authority.key.decode()}\n{TOKEN}\nlonger{EXPIRED}\n"
    for inner, outer in itertools.product(ENCODINGS, ("plain", "gz+b64", "mime")):
        data = ENCODINGS[outer](ENCODINGS[inner](secrets)).encode()
        layers = user_data_copies.decoded([gzip.compress(data) if is_compressed else data])
        assert user_data_copies.has_key_of(layers, authority.certificate), (inner, outer)
        assert user_data_copies.find_tokens(layers) == {tokens.parse(TOKEN)}, (inner, outer)


def test_damaged_or_huge_user_data_is_no_error() -> None:
    bomb = b"\n:".join([base64.b64encode(gzip.compress(bytes(2 << 20)))] * 50)
    broken = b"-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\n"
    layers = user_data_copies.decoded([b"\x1f\x8b\xff", b"A" * 25, broken, bomb])
    assert sum(map(len, layers)) < 10 << 20
    assert not user_data_copies.has_key_of(layers, tls.authority().certificate)


@pytest.mark.parametrize(
    "addresses", ["[]", "[192.0.2.0/24]", "['fe80::1%$(id)']", "['0.0.0.0']", "[server]"]
)
def test_only_ip_addresses_are_accepted(addresses: str) -> None:
    with pytest.raises(ConfigProblems):
        read(f"networking: {{metadataAddresses: {addresses}}}")


def blocked(cluster: Cluster) -> set[str]:
    units = {name: cluster[name].unit(UNIT) for name in cluster.names}
    return {name for name, unit in units.items() if unit.active == "active" and unit.enabled}


def add_tokens(cluster: Cluster) -> None:
    cluster.put(to_secret(StoredToken(tokens.parse(TOKEN))))
    past = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    cluster.put(to_secret(StoredToken(tokens.parse(EXPIRED), past)))


@pytest.mark.sim
@pytest.mark.slow
def test_up_blocks_only_the_machines_of_the_last_release_whose_user_data_has_a_secret() -> None:
    cluster = earlier.revived(earlier.V1_4)
    add_tokens(cluster)
    cluster["cp-1"].write(USER_DATA, cluster["cp-1"].content("/etc/kubernetes/pki/ca.key"))
    cluster["cp-2"].write(USER_DATA, f"{EXPIRED} {TOKEN[:-1]}0\n".encode() + tls.authority().key)
    cluster["w-1"].write(USER_DATA.replace("user-", "vendor-"), TOKEN.encode())
    report = cluster.run_on("workstation", "up --config cluster.yaml")
    report.require_success()
    assert blocked(cluster) == {"cp-1", "w-1"} and report.disruptions == []
    assert b'"169.254.169.254 ' in cluster["w-1"].content(SCRIPT)
    assert "rotate-ca" in str(report.warnings) and TOKEN[7:] not in report.text
    assert "etadata" not in str(cluster.store.get("configmaps", "kube-system/kubeboot-config")["data"])
    cluster.run_on("workstation", "plan --config cluster.yaml").require_success()


@pytest.mark.sim
@pytest.mark.slow
def test_a_machine_without_its_copy_needs_a_decision_and_one_field_switches_all() -> None:
    cluster = created("cp-1 w-1")
    cluster["w-1"].write(first_boot.FINISHED, b"")
    assert cluster.run("up").last["reason"] == "KB_DECISION" and not blocked(cluster)
    cluster.run(
        "up", {"networking": {"blockMetadata": True, "metadataAddresses": ["192.0.2.80"]}}
    ).require_success()
    assert blocked(cluster) == {"cp-1", "w-1"} and b'"192.0.2.80"' in cluster["w-1"].content(SCRIPT)
    cluster["cp-1"].write(USER_DATA, cluster["cp-1"].content("/etc/kubernetes/pki/ca.key"))
    cluster.run("up", {"networking": {"blockMetadata": False}}).require_success()
    assert not blocked(cluster) and not cluster["w-1"].stat(SCRIPT)


@pytest.mark.sim
@pytest.mark.slow
def test_a_first_boot_blocks_before_the_kubelet_starts_and_a_reset_undoes_that() -> None:
    cluster = Cluster(DataCentre(), "cp-1")
    cluster.centre.config("cp-1")
    machine = cluster["cp-1"]
    machine.write(first_boot.TOKEN, TOKEN.encode())
    machine.fail_at(UNIT)
    assert cluster.run_on("cp-1", "init").code and machine.unit("kubelet.service").active != "active"
    machine.faults.clear()
    cluster.run_on("cp-1", "init").require_success()
    machine.rename(first_boot.TOKEN, first_boot.FINISHED)
    machine.stop(UNIT)
    cluster.run_on("cp-1", "init").require_success()
    assert blocked(cluster) == {"cp-1"}
    cluster.run_on("cp-1", "reset --yes --force").require_success()
    assert not (blocked(cluster) or machine.stat(UNIT_FILE) or machine.stat("/usr/local/lib/kubeboot"))


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("is_valid", [True, long(False)])
def test_a_worker_that_joins_again_checks_its_token_without_reading_secrets(is_valid: bool) -> None:
    cluster = created("cp-1 w-1")
    join = cluster.run_on("cp-1", "init").last["joinCommand"].removeprefix("kubeboot ")
    cluster["w-1"].write(USER_DATA, (join if is_valid else TOKEN).encode())
    cluster.run_on("w-1", join).require_success()
    assert blocked(cluster) == ({"w-1"} if is_valid else set())
