"""`config validate` agrees with `plan` about everything that the files alone decide."""

from __future__ import annotations

import functools
import itertools
import json
import socket
import subprocess
import uuid
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeboot.artifacts import bundle_writer
from kubeboot.config import derived
from tests.artifacts import bundle_contents
from tests.cli.support import Ran, run
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.copies import built_once

Document = dict[str, Any]
HEAD = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster"}
FILES = {
    "good.yml": "- hosts: all\n",
    "bad.yml": "- hosts: [\n",
    "bad.bundle": "no bundle",
    "bad.lock": "files: [",
}


@built_once
def _centre() -> DataCentre:
    centre = DataCentre()
    for name in ("cp-1", "w-1", "w-2"):
        centre[name].set_hostname(name)
    return centre


CP, W1, W2 = (_centre()[name].address for name in ("cp-1", "w-1", "w-2"))
NETWORK = CP.rpartition(".")[0]
FREE = f"{NETWORK}.200"


def hosts(**last: object) -> Document:
    first = [{"name": "cp-1", "role": "control-plane", "address": CP}, {"name": "w-1", "address": W1}]
    return {"hosts": [*first, {"name": "w-2", "address": W2, **last}]}


def virtual(address: str, *peers: str) -> Document:
    return {"loadBalancer": {"virtualIP": {"address": address, "peers": list(peers)}}}


def pool(entry: str) -> Document:
    return {"addons": {"metallb": {"addresses": [entry]}}}


def template(text: str) -> Document:
    description = {"title": "x", "question": {"ask": "Is it there?", "path": "/api", "expect": "v1"}}
    return {
        "addons": {"x": {}},
        "addonTemplates": {"inline": {"x": {"description": description, "objects": text}}},
    }


def patch(target: str, text: str, kind: str = "strategic") -> Document:
    return {"patches": {"inline": [{"target": target, "type": kind, "patch": text}]}}


WRONG: dict[str, tuple[Document, str]] = {
    "name twice": (hosts(name="w-1"), "hosts[2].name: w-1 is listed twice"),
    "name in capitals": (hosts(name="W-1"), "hosts[2].name: W-1 and w-1"),
    "unsafe name": (hosts(name="w 2"), "not a valid name"),
    "address twice": (hosts(address=W1), f"hosts[2].address: w-1, w-2 have the same address, {W1}"),
    "name as address": (hosts(address="w-2.example.org"), "is not an IP address"),
    "login twice": (
        {"hosts": [{"name": n, "role": "control-plane", "ssh": {"host": CP}} for n in ("cp-1", "cp-2")]},
        "same login",
    ),
    "host key": (hosts(ssh={"hostKey": "x"}), "hosts[2].ssh.hostKey"),
    "label": (hosts(labels={"a b": "c"}), "hosts[2].labels.a b"),
    "taint": (hosts(taints=[{"key": "a b", "effect": "NoSchedule"}]), "hosts[2].taints[0].key"),
    "no control plane": ({"hosts": [{"name": "w-1", "address": W1}]}, "no control plane"),
    "balancer": (hosts(role="lb") | {"loadBalancer": {"mode": "local"}}, "has load balancers"),
    "two etcds": (
        hosts(role="etcd") | {"etcd": {"external": {"endpoints": ["https://e:2379"]}}},
        "etcd.external",
    ),
    "pod range": ({"networking": {"podSubnet": f"{NETWORK}.0/24"}}, "is in networking.podSubnet"),
    "service range": ({"networking": {"serviceSubnet": f"{NETWORK}.0/24"}}, "is in networking.serviceSubnet"),
    "virtual IP of a control plane": (virtual(CP), "hosts[0].address"),
    "virtual IP of a worker": (virtual(W2), "hosts[2].address"),
    "peers": (virtual(FREE, W1), f"{CP} is not in loadBalancer.virtualIP.peers"),
    "virtual IP in pool": (virtual(FREE) | pool(f"{NETWORK}.192/28"), f"{FREE} (the virtual IP)"),
    "host in pool": (pool(f"{W1}-{W1}"), f"{W1} (w-1)"),
    "reversed pool": (pool(f"{NETWORK}.220-{FREE}"), "is not a range"),
    "no playbook": ({"hooks": {"after_init": "none.yml"}}, "hooks.after_init: no such playbook"),
    "bad playbook": ({"hooks": {"before_host": "bad.yml"}}, "bad.yml:"),
    "no input": ({"hooks": {"after_host": {"playbook": "good.yml", "inputs": ["*.no"]}}}, "*.no"),
    "no bundle": ({"artifacts": {"bundle": "none.bundle"}}, "does not exist"),
    "bad bundle": ({"artifacts": {"bundle": "bad.bundle"}}, "not a bundle"),
    "bad lock": ({"artifacts": {"lockFile": "bad.lock"}}, "bad.lock"),
    "template": (template("{{ nothing }}"), "addons.x"),
    "object": (template("kind: ConfigMap"), "addons.x"),
    **{
        f"patch of {target}": (patch(target, "kind: Other"), "identifies the object")
        for target in ("etcd", "kube-scheduler", "kubeletconfiguration", "corednsdeployment")
    },
}
RIGHT: dict[str, Document] = {
    "plain": {},
    "all": virtual(FREE, CP) | pool(f"{NETWORK}.208/28") | hosts(labels={"node-role.kubernetes.io/x": ""}),
    "patch": patch("kube-apiserver", "metadata: {labels: {a: b}}"),
    "template": template("{apiVersion: v1, kind: Namespace, metadata: {name: x}}"),
}
MAY_BE_RIGHT: dict[str, Document] = {
    "omitted pod range": hosts(address="10.244.0.5"),
    "omitted service range": virtual("10.96.0.5"),
    "stored recipients": {"etcd": {"snapshots": {"command": 'cp "$1" /mnt'}}},
    "stored volume": patch("kube-apiserver", '[{"op": "remove", "path": "/spec/volumes/40"}]', "json"),
    "stored secret": patch("etcd", "***"),
    "stored versions": {"artifacts": {"locked": True, "lockFile": "no.lock", "versions": {"runc": "v1.9.9"}}},
    "stored password": {"etcd": {"extraEnvs": [{"name": "PASSWORD", "value": "horse"}]}},
    "existing Node": hosts(name="w_2"),
    "paths of another machine": {"hosts": [], "artifacts": {"bundle": "/no/site.bundle"}},
}
WITHOUT_SECRETS: dict[str, Document] = {
    "null": {"oidc": None, "addons": {"metallb": None}, "hooks": {"before_host": None}},
    "no hosts": {"hosts": []} | virtual(FREE, CP),
    "one Node in the pool": {"hosts": hosts()["hosts"][:1]} | pool(f"{CP}/32"),
    "key": hosts(ssh={"keyFile": "no-key", "options": {"ProxyCommand": "false"}}),
    "credentials": {"artifacts": {"credentialsFile": "no-file", "caFile": "no-file", "delivery": "push"}},
    "variable": {"hooks": {"before_host": {"playbook": "good.yml", "env": ["NO"], "inputs": ["~/no-key"]}}},
    "chart": {"networking": {"podNetwork": "cilium"}, "addons": {"cilium": {}, "metrics-server": {}}},
}


def write(directory: Path, settings: Document) -> str:
    for name, text in FILES.items():
        (directory / name).write_text(text)
    (path := directory / "site.yaml").write_text(
        yaml.safe_dump(json.loads(json.dumps(HEAD | hosts() | settings)))
    )
    return str(path)


@pytest.fixture
def validate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    def forbidden(*arguments: object, **_: object) -> None:
        pytest.fail(f"validation has reached outside: {arguments}")

    for module, name in ((subprocess.Popen, "__init__"), (socket.socket, "connect"), (socket, "getaddrinfo")):
        monkeypatch.setattr(module, name, forbidden)
    return lambda settings: run("config", "validate", write(tmp_path, settings))


@pytest.mark.parametrize("name", WRONG)
def test_a_wrong_file_is_refused_with_its_line(name: str, validate: Any) -> None:
    settings, words = WRONG[name]
    ran: Ran = validate(settings)
    line = next((each for each in ran.err.splitlines() if words in each), "")
    assert ran.code == 4 and line.split(":")[1].isdigit(), ran.err


@pytest.mark.parametrize("settings", (RIGHT | WITHOUT_SECRETS).values(), ids=RIGHT | WITHOUT_SECRETS)
def test_a_right_file_is_valid(settings: Document, validate: Any) -> None:
    ran = validate(settings)
    assert ran.code == 0 and "warning" not in ran.err, ran.err


@pytest.mark.parametrize("name", MAY_BE_RIGHT)
def test_what_an_existing_cluster_may_allow_is_a_warning(name: str, validate: Any) -> None:
    ran = validate(MAY_BE_RIGHT[name])
    assert ran.code == 0 and "a new cluster would refuse this" in ran.err, ran.err


def test_a_complete_file_without_a_cluster_must_be_able_to_create_one(validate: Any) -> None:
    settings = {**MAY_BE_RIGHT["omitted pod range"], "complete": True}
    assert validate(settings).code == 4
    assert validate({**settings, "clusterID": str(uuid.UUID(int=1))}).code == 0


def test_a_bundle_must_have_the_requested_version(validate: Any, tmp_path: Path) -> None:
    bundle_writer.write(tmp_path / "site.bundle", bundle_contents.CONTENTS)
    settings = {"artifacts": {"bundle": "site.bundle"}}
    assert validate(settings).code == validate({**settings, "kubernetesVersion": "1.37"}).code == 0
    ran = validate({**settings, "kubernetesVersion": "1.36"})
    assert ran.code == 4 and "contains Kubernetes v1.37.3" in ran.err


def test_all_problems_are_reported_at_once(validate: Any) -> None:
    names = ("name twice", "peers", "no playbook", "host in pool")
    settings = functools.reduce(derived.deep_merge, (WRONG[name][0] for name in names))
    ran = validate({**settings, "clusterNmae": "x", "dns": {"replicas": "two"}})
    assert all(each in ran.err for each in ("clusterNmae", "dns.replicas", *(WRONG[n][1] for n in names)))


COMPARED = [name for name in WRONG if name not in ("bad bundle", "bad lock")]
"""The data centre has its own source of artifacts."""


def _pairs() -> list[tuple[str, ...]]:
    disjoint = [
        (a, b) for a, b in itertools.combinations(COMPARED, 2) if WRONG[a][0].keys().isdisjoint(WRONG[b][0])
    ]
    return disjoint[::67]


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize(
    "names", [*((name,) for name in (*COMPARED, *(f"+{n}" for n in RIGHT))), *_pairs()], ids=str
)
def test_validate_and_plan_agree(names: tuple[str, ...]) -> None:
    centre = _centre()
    centre.copy_directory()
    parts = (RIGHT[name[1:]] if name.startswith("+") else WRONG[name][0] for name in names)
    path = write(Path(centre.directory), {key: value for part in parts for key, value in part.items()})
    validated, planned = centre.run(f"config validate {path}"), centre.run(f"plan --config {path}")
    is_right = names[0].startswith("+")
    is_planned = planned.code in (0, 10)
    assert (validated.code == 0, is_planned) == (is_right, is_right), planned.text
