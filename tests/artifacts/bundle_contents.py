"""The contents of a small bundle: two binaries and three images, one with its original manifest."""

from __future__ import annotations

import json

from kubeboot.artifacts import bundle_writer

SHARED = bundle_writer.Blob.of(b"shared layer " * 100)
OWN = bundle_writer.Blob.of(b"own layer " * 100)
PAUSE = bundle_writer.Blob.of(b'{"p":1}')
BROUGHT = {  # as served by a registry: kubeboot did not produce these bytes or their digest
    "schemaVersion": 2,
    "mediaType": "application/vnd.docker.distribution.manifest.v2+json",
    "config": {
        "mediaType": "application/vnd.docker.container.image.v1+json",
        "digest": PAUSE.digest,
        "size": 7,
    },
    "layers": [
        {"mediaType": "application/vnd.docker.image.rootfs.diff.tar.gzip", "digest": OWN.digest, "size": 1000}
    ],
}
MANIFEST = bundle_writer.Blob.of(json.dumps(BROUGHT, indent=3).encode())
KUBELET = b"\x7fELF kubelet " * 90
CONTENTS = bundle_writer.Contents(
    kubernetes_version="v1.37.3",
    arch="amd64",
    images=(
        bundle_writer.Image(
            "etcd", "registry.k8s.io/etcd:3.7.3-0", bundle_writer.Blob.of(b'{"e":1}'), (SHARED, OWN)
        ),
        bundle_writer.Image(
            "coredns", "registry.k8s.io/coredns/coredns:v1", bundle_writer.Blob.of(b'{"c":1}'), (SHARED,)
        ),
        bundle_writer.Image(
            "pause", "registry.k8s.io/pause:3", PAUSE, (OWN,), MANIFEST, str(BROUGHT["mediaType"])
        ),
    ),
    binaries=(
        bundle_writer.Binary("kubelet", "v1.37.3", "/usr/local/bin/kubelet", bundle_writer.Blob.of(KUBELET)),
        bundle_writer.Binary(
            "cni-bridge", "v1.10.0", "/opt/cni/bin/bridge", bundle_writer.Blob.of(b"bridge")
        ),
    ),
)
