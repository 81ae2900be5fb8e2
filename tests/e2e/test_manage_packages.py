"""The scripts of `os upgrade` and `--install-packages` with real apt, dnf and zypper. Needs no machines."""

from __future__ import annotations

import re
import shlex
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.engine.values import Values
from kubeboot.host import packages
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import PackageUpdates
from kubeboot.steps.packages import Requirement, install_step, summarize_failure
from tests.e2e.support.package_managers import NAMES, Package, System
from tests.fakes.distributions import ROCKY, boot
from tests.fakes.host import FakeHost

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.needs("debian", "root", "namespaces")]

DNF = ("dnf4", "dnf5")
DEAD = "http://127.0.0.1:9"
FEDORA = "[main]\nplugins=0\nbest=0\nskip_if_unavailable=1\n"
HOLD = {
    "apt-get": "apt-mark hold held",
    "dnf": "echo excludepkgs=held >>/etc/dnf/dnf.conf",
    "zypper": "zypper addlock held",
}
SPLIT = {
    "apt": r"""
cp -a /srv/base /srv/gone
cd /srv/base
sed -i '/^Package: other$/,/^$/d' Packages
sed -i '$d' Release
printf ' %.64s %s Packages\n' "$(sha256sum Packages)" "$(wc -c <Packages)" >>Release
""",
    "rpm": "cp -a /srv/base /srv/gone; rm /srv/base/noarch/other-*; createrepo_c --quiet /srv/base",
}
"""Copies the repository `base`, and takes the package `other` out of the original."""


@pytest.fixture(params=NAMES)
def system(request: pytest.FixtureRequest) -> Iterator[System]:
    """In a container, /tmp is on an overlay, which cannot hold the changes of another one."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield System(request.param, Path(directory))


def only(*names: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("system", names, indirect=True)


def cause(action: Callable[..., object], *arguments: str) -> str:
    """Return the cause that kubeboot reports for an action that must fail."""
    with pytest.raises(CommandFailed) as caught:
        action(*arguments)
    return summarize_failure(caught.value)


def test_the_listed_updates_are_installed_and_held_or_protected_packages_stay(system: System) -> None:
    long, staying = "python3.11" + "-long" * 15, ("held", "kubelet", "containerd.io", "cri-o1.33")
    system.prepare(
        ("tool", "plugin", *staying),
        Package("tool", requires=long),
        Package("plugin", requires="containerd.io"),
        *map(Package, (long, *staying)),
    )
    system.sh(HOLD[system.manager.program])
    assert system.list_updates() == PackageUpdates(
        (long, "tool"), withheld=("containerd.io", "cri-o1.33"), kept_back=("plugin",)
    )
    system.upgrade()
    assert system.versions() == {long: 2, "tool": 2, **dict.fromkeys(("plugin", *staying), 1)}
    assert "kube" not in system.sh("ls /var/tmp; cat /etc/zypp/locks || true")


@only(*DNF, "zypper")
def test_a_renamed_package_is_replaced_unless_it_is_the_runtime(system: System) -> None:
    system.prepare(("old", "runc"), Package("new", replaces="old"), Package("runtime", replaces="runc"))
    updates = system.list_updates()
    assert (updates.names, updates.unprotected) == (("new",), ())
    system.upgrade()
    assert system.versions() == {"new": 2, "runc": 1} and system.list_updates().names == ()


@only(*DNF, "zypper")
def test_settings_that_override_the_protection_are_detected(system: System) -> None:
    system.prepare(("containerd", "runc"), Package("containerd"), Package("runtime", replaces="runc"))
    system.sh("echo disable_excludes=main >>/etc/dnf/dnf.conf")
    system.write("/etc/zypp/zypp.conf", "[main]\nlocksfile.path = /etc/own-locks\n")
    assert system.list_updates().unprotected == ("containerd", "runc")


def test_an_update_with_a_missing_dependency_is_reported_and_not_listed(system: System) -> None:
    system.prepare(("tool", "broken"), Package("tool"), Package("broken", requires="missing"))
    if system.name in DNF:
        assert re.match("Problem.*nothing provides missing", cause(system.list_updates))
        system.write("/etc/dnf/dnf.conf", FEDORA)
    assert system.list_updates() == PackageUpdates(("tool",), kept_back=("broken",))
    system.upgrade()
    assert system.list_updates() == PackageUpdates(kept_back=("broken",))


@only("apt")
def test_an_update_that_needs_a_removal_is_reported_but_a_phased_one_is_not(system: System) -> None:
    system.prepare(
        ("tool", "old", "later"), Package("tool", conflicts="old"), Package("later", is_phased=True)
    )
    system.write("/etc/machine-id", f"{1:032}\n")
    assert system.list_updates() == PackageUpdates(kept_back=("tool",))


def test_one_dead_repository_is_reported_and_hides_no_other(system: System) -> None:
    system.prepare(("tool",), Package("tool"), Package("extra"))
    system.add_repository("dead", f"{DEAD}/dead")
    updates = system.list_updates()
    assert updates.names == ("tool",) and "dead" in updates.problem
    system.upgrade()
    system.write("/etc/dnf/dnf.conf", FEDORA)
    system.install("extra")
    assert system.versions() == {"tool": 2, "extra": 2}


def test_the_cached_updates_of_a_repository_that_has_died_stop_no_other(system: System) -> None:
    system.prepare(("tool", "other"), Package("tool"), Package("other"))
    system.sh(SPLIT["apt" if system.name == "apt" else "rpm"])
    system.add_repository("gone", "copy:///srv/gone" if system.name == "apt" else "file:///srv/gone")
    assert system.list_updates() == PackageUpdates(("other", "tool"))
    system.sh(f"{'apt-get update;' * (system.name == 'apt')} rm -r /srv/gone")
    updates = system.list_updates()
    assert updates.names == ("tool",) and "gone" in updates.problem
    system.upgrade()
    assert system.versions() == {"tool": 2, "other": 1}


def test_a_machine_without_a_reachable_repository_does_not_count_as_up_to_date(system: System) -> None:
    system.prepare(())
    system.add_repository("base", f"{DEAD}/base")
    updates = system.list_updates()
    assert not updates.names and "base" in updates.problem and "base" in cause(system.install, "tool")


def test_a_failed_script_is_named_although_much_output_follows(system: System) -> None:
    system.prepare(
        ("bad", "noisy"), Package("bad", script="exit 3"), Package("noisy", script="seq 40"),
        Package("other", script="exit 3"),
    )  # fmt: skip
    assert re.search("bad.*script.*status 3", cause(system.upgrade))
    if system.name == "zypper":
        system.add_repository("dead", DEAD)
        assert re.search("other.*script.*status 3", cause(system.install, "other"))


def test_a_package_that_cannot_be_installed_is_named(system: System) -> None:
    system.prepare((), Package("broken", requires="libmissing"))
    assert "unknown" in cause(system.install, "unknown") and "libmissing" in cause(system.install, "broken")


def test_an_installation_waits_for_another_one(system: System) -> None:
    system.prepare((), Package("slow", script="echo >/run/started; sleep 5"), Package("tool"))
    first, second = (shlex.join(packages.install(system.manager, (name,)).argv) for name in ("slow", "tool"))
    system.sh(f"mkfifo /run/started; {first} & cat /run/started; {second}; wait $!")
    assert system.versions() == {"slow": 2, "tool": 2}


@only("apt", "zypper")
def test_the_wait_for_a_lock_ends(system: System) -> None:
    system.prepare((), Package("stuck", script="echo >/run/started; sleep infinity"))
    install = shlex.join(packages.install(system.manager, ("stuck",), lock_seconds=0).argv)
    assert "lock" in system.sh(f"mkfifo /run/started; {install} & cat /run/started; ! {install} 2>&1")


@only(*DNF)
def test_the_hint_for_the_modules_of_a_withdrawn_kernel_installs_the_current_one(system: System) -> None:
    system.prepare(("kernel",), Package("kernel"), Package("kernel-modules-extra", requires="kernel"))
    host = boot(FakeHost("cp-1"), ROCKY)

    def hint() -> str:
        step = install_step("cp-1", host.facts(), [Requirement("br_netfilter", "module")], {})
        assert step
        with (
            mock.patch.object(host, "install_packages", lambda _, names, proxy: system.install(*names)),
            pytest.raises(errors.KubebootError, match=r"match.*kernel-modules-extra") as caught,
        ):
            step.apply(mock.Mock(host=host), Values())
        return caught.value.hint or ""

    system.sh(f"{hint().split('`')[1]} --assumeyes")
    assert system.versions()["kernel-modules-extra"] == 2
    system.write("/etc/dnf/dnf.conf", FEDORA)
    system.add_repository("base", DEAD)
    assert "repositories and its proxy" in hint()
