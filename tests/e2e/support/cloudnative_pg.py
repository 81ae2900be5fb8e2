"""CloudNativePG on the lab's machines, built from its source, and a database with Debian's PostgreSQL.

The operator is installed with its release's manifest. Only the pull policy and the processor limit change.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import yaml
from lablib import build_files, build_layers, lock

from tests.e2e.support import component_programs, image_archive, kubeadm_cluster
from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.kube import KUBECTL, apply, get, kubectl

NODE_PORT = 30432
_VERSION = "1.31.0"
_COMPONENT = "cloudnative-pg"
_MODULE = "github.com/cloudnative-pg/cloudnative-pg"
_PROGRAMS, _SHARED = "/usr/lib/postgresql/15", "/usr/share/postgresql/15"
_OPERATOR_IMAGE = lock.Image(f"ghcr.io/cloudnative-pg/cloudnative-pg:{_VERSION}", user="65532:65532")
_POSTGRES_IMAGE = lock.Image("lab.example/postgresql:15", user="26", path=f"{_PROGRAMS}/bin")
_POSTGRES_FILES = {
    f"{_PROGRAMS}/bin": ("initdb", "postgres", "psql", "pg_*"),
    f"{_PROGRAMS}/lib": ("dict_snowball.so", "libpqwalreceiver.so", "plpgsql.so"),
    _SHARED: ("*.bki", "*.sample", "*.sql", "*.txt"),
    f"{_SHARED}/extension": ("plpgsql*",),
    f"{_SHARED}/timezonesets": ("Default",),
    f"{_SHARED}/tsearch_data": ("*.stop",),
    "/usr/share/zoneinfo/Etc": ("UTC",),
}
_POSTGRES = lock.Record(
    debian={f"{place}/": [f"{place}/{each}" for each in names] for place, names in _POSTGRES_FILES.items()},
    users=("postgres:x:26:26::/var/lib/postgresql:/bin/sh",),
    groups=("postgres:x:26:",),
)
_VOLUME = """
apiVersion: v1
kind: PersistentVolume
metadata: {name: db-NODE}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: local
  local: {path: /srv/db}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [NODE]}]}]
"""
_DATABASE = f"""
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {{name: db}}
spec:
  instances: 3
  imageName: {_POSTGRES_IMAGE.name}
  storage: {{size: 1Gi, storageClass: local}}
  bootstrap:
    initdb:
      postInitApplicationSQL: [CREATE TABLE written (number int), GRANT ALL ON written TO app]
  postgresql:
    synchronous: {{method: any, number: 1}}
    pg_hba: [host app app all trust]
  managed:
    services:
      additional:
      - selectorType: rw
        serviceTemplate:
          metadata: {{name: db-rw-outside}}
          spec: {{type: NodePort, ports: [{{name: postgres, port: 5432, nodePort: {NODE_PORT}}}]}}
"""


def install(cp: Machine, workers: Sequence[Machine]) -> None:
    """Import the images on the workers, and wait until the operator runs."""
    for archive in _images():
        for machine in workers:
            machine.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=archive)
    manifest = component_programs.module_files(_COMPONENT, _MODULE) / f"releases/cnpg-{_VERSION}.yaml"
    objects = list(yaml.load_all(manifest.read_text(), yaml.CSafeLoader))
    (operator,) = (each for each in objects if each["kind"] == "Deployment")
    (container,) = operator["spec"]["template"]["spec"]["containers"]
    container["imagePullPolicy"] = "IfNotPresent"
    del container["resources"]["limits"]["cpu"]
    kubectl(cp, "create", "--validate=false", "-f", "-", stdin="".join(map(json.dumps, objects)).encode())
    kubectl(cp, "-n", "cnpg-system", "rollout", "status", "deployment", "--timeout=300s")


def create_database(cp: Machine, workers: Sequence[Machine]) -> None:
    """Create one instance on a local volume of each of three workers, and wait until all are ready."""
    for machine in workers:
        machine.run("mkdir", "-p", "/srv/db")
        apply(cp, _VOLUME.replace("NODE", machine.name))
    create = (*KUBECTL, "apply", "-f", "-")
    eventually(
        "the operator's webhook", 60, lambda: cp.run(*create, stdin=_DATABASE.encode(), check=False).code == 0
    )
    kubectl(cp, "wait", "cluster/db", "--for=jsonpath={.status.readyInstances}=3", "--timeout=600s")


def uninstall(cp: Machine) -> None:
    """Delete the database with its volumes, and stop the operator."""
    kubectl(cp, "delete", "cluster/db", "--cascade=foreground")
    kubectl(cp, "delete", "persistentvolumes", "--all")
    kubectl(cp, "-n", "cnpg-system", "delete", "deployment", "--all")


def query(cp: Machine, sql: str) -> list[str]:
    """Return the rows of a query on the primary."""
    primary = get(cp, "cluster/db")["status"]["currentPrimary"]
    return kubectl(cp, "exec", primary, "-c", "postgres", "--", "psql", "-At", "-c", sql, "app").splitlines()


def timeline(cp: Machine) -> int:
    """Return PostgreSQL's timeline, which increases only when a replica becomes the primary."""
    (file,) = query(cp, "SELECT pg_walfile_name(pg_current_wal_lsn())")
    return int(file[:8], 16)


def _images() -> Iterator[bytes]:
    locked, built = lock.load(), component_programs.build(_COMPONENT, manager=f"{_MODULE}/cmd/manager")
    debian = kubeadm_cluster.debian_files("postgresql-15", "busybox", "ca-certificates", "netbase")
    root, path = build_files.Root(debian, locked.arch), f"/operator/manager_{locked.arch}"
    operator = lock.Record(binaries={"manager": path}, links={"/manager": path})
    for image, records in (
        (_OPERATOR_IMAGE, (locked.records["distroless-static"], operator)),
        (_POSTGRES_IMAGE, (locked.records["alpine"], _POSTGRES)),
    ):
        files: dict[str, build_layers.Node] = {}
        for record in records:
            files |= build_layers.nodes(record, root, {"manager": built / "manager"}, files)
        with tempfile.TemporaryDirectory() as directory:
            yield image_archive.write_files(image, files, Path(directory))
