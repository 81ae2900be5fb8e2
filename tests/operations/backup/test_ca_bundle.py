"""A backup can be restored although its ca.crt has several certificates."""

from __future__ import annotations

import functools

import pytest

from kubeboot.base.paths import PKI_DIR
from kubeboot.pki import pem
from tests.fakes import tls
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import created
from tests.fakes.datacentre.controllers import ControllerManager
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

CA, KEY, SIGNING = (f"{PKI_DIR}/{name}" for name in ("ca.crt", "ca.key", "signing-ca.crt"))
OLD, NEW = "cp-1 w-1", "cp-2 cp-3 w-1"
BACKUP, RESTORE = f"backup create prod.backup {PASSPHRASE}", f"restore prod.backup {PASSPHRASE}"
ROTATE = "certs rotate-ca ca"


def run(centre: DataCentre, machines: str, *lines: str) -> None:
    """Run the commands. After each, every controller manager must be able to start."""
    for line in lines:
        centre.run(f"{line} --config {centre.config(machines)}").require_success()
        managers = centre.running(ControllerManager)
        assert len(managers) == machines.count("cp-")
        for manager in managers:
            manager.start()


def restore(centre: DataCentre, *then: str) -> None:
    centre["cp-1"].power_off()
    centre.wait()
    run(centre, NEW, RESTORE, *then, "plan")


@built_once
def with_own_ca(*, is_intermediate: bool) -> DataCentre:
    centre, other = DataCentre(), tls.authority("Example Root")
    own = tls.intermediate("Example", other) if is_intermediate else tls.authority("Example")
    centre["cp-1"].write(CA, own.certificate + other.certificate)
    centre["cp-1"].write(KEY, own.key, 0o600)
    centre.run("init", on="cp-1").require_success()
    run(centre, OLD, "up")
    return centre


@functools.cache
def rotation_changes() -> list[str | None]:
    """Return the path of each change to the control plane, and None for all other changes."""
    centre = created(OLD).centre
    changes = centre.run(f"{ROTATE} --config {centre.config(OLD)}").changes
    return [each.subject if each.where is centre["cp-1"] else None for each in changes]


@pytest.mark.parametrize("is_intermediate", [False, long(True)])
def test_an_own_ca_with_a_second_certificate_is_restored(is_intermediate: bool) -> None:
    centre = with_own_ca(is_intermediate=is_intermediate)
    run(centre, OLD, BACKUP)
    restore(centre)
    assert len(pem.certificates(centre["cp-3"].content(CA))) == 2


def test_a_certificate_that_was_appended_just_before_the_backup_is_restored() -> None:
    centre = created(OLD).centre
    bundle = centre["cp-1"].content(CA) + tls.authority("Example Root").certificate
    centre["cp-1"].write(CA, bundle)
    centre.run(BACKUP, on="cp-1").require_success()
    restore(centre, "up")
    assert centre["cp-3"].content(CA) == bundle
    centre.run(f"down --yes --config {centre.config(NEW)}").require_success()
    assert centre["cp-3"].content(SIGNING) == b""


def test_the_rotation_of_a_bundle_is_rolled_back_and_repeated() -> None:
    centre = with_own_ca(is_intermediate=False)
    run(centre, OLD, f"{ROTATE} --until sign", f"{ROTATE} --undo", "plan", ROTATE, "plan")
    assert centre["cp-1"].content(SIGNING) == b""


@pytest.mark.parametrize(
    ("path", "index"),
    [long(SIGNING, 0), long(CA, 0), (SIGNING, 1), (CA, 1), long(KEY, 0), long(CA, 2), long(SIGNING, -1)],
)
def test_a_backup_during_a_rotation_is_restored_or_refused(path: str, index: int) -> None:
    """The rotation is killed after it has changed this file. Only a CA without its key is refused."""
    centre, writes = created(OLD).centre, rotation_changes()
    count = [number for number, written in enumerate(writes, 1) if written == path][index]
    assert centre.run(f"{ROTATE} --config {centre.config(OLD)}", kill_after=count).code == KILLED
    result = centre.run(BACKUP, on="cp-1")
    if (path, index) == (CA, 1):
        assert result.code == 1 and "KB_BACKUP" in result.text
    else:
        result.require_success()
        restore(centre, ROTATE)
