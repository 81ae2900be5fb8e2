"""With a single control plane, an upgrade interrupts the API but not Services.

Pods that tolerate all taints are rescheduled to cordoned Nodes, which must not block a drain.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.harness import Lab
from tests.e2e.test_up import kubeboot
from tests.e2e.test_upgrade import KUBECTL, NEW, in_use, make_old_cluster, versions

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=2)]


OPERATOR = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  replicas: 3
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      tolerations: [{operator: Exists}]
      containers: [{name: operator, image: docker.io/library/httpd:2.4-alpine, imagePullPolicy: IfNotPresent}]
"""


def test_a_service_responds_throughout_the_upgrade(lab: Lab, tmp_path: Path) -> None:
    make_old_cluster(lab, tmp_path)
    lab["cp-1"].run(*KUBECTL, "apply", "-f", "-", stdin=OPERATOR.encode())
    with in_use(lab) as (web, api):
        kubeboot(lab, "upgrade", "apply", "1.37", before=2)
    assert set(versions(lab).values()) == {NEW}
    assert len(web.good) > 100 and web.failed == []
    assert api.good and api.gap < 60
