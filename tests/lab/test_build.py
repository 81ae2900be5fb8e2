"""The lab's cache and lock file: nothing is built twice, and stale results are never reused."""

from __future__ import annotations

import dataclasses
import fcntl
import re
import shutil
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import IO

import pytest
from lablib import build, build_go, build_source, build_upstream, cache, lock, progress, tools

from kubeboot.base import errors
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec

pytestmark = pytest.mark.slow

CONTAINERD = ("containerd", "containerd-shim-runc-v2", "ctr")


@pytest.fixture(autouse=True)
def own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("KUBEBOOT_LAB_CACHE", str(tmp_path / "cache"))
    return tmp_path / "cache"


def fill(target: Path) -> None:
    (target / "file").write_text("made")


def never(target: Path) -> None:
    raise AssertionError("built again")


def test_a_second_call_builds_nothing() -> None:
    first = cache.cached("thing", "k1", fill)
    assert cache.cached("thing", "k1", never) == first
    assert (first / "file").read_text() == "made"


def test_different_keys_have_different_entries() -> None:
    assert cache.cached("thing", "k1", fill) != cache.cached("thing", "k2", fill)


def test_an_interrupted_build_is_not_treated_as_finished() -> None:
    def interrupted(target: Path) -> None:
        (target / "half").write_text("half")
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cache.cached("thing", "k1", interrupted)
    assert not cache.entry("thing", "k1").exists()
    done = cache.cached("thing", "k1", fill)
    assert [each.name for each in done.iterdir()] == ["file"]


def test_parallel_builds_of_one_entry_build_once(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    inside, waiting, calls = threading.Event(), threading.Event(), []
    flock = fcntl.flock

    def seen(handle: IO[str], flags: int) -> None:
        if not flags & fcntl.LOCK_NB:
            waiting.set()
        flock(handle, flags)

    def slow(target: Path) -> None:
        calls.append(target)
        inside.set()
        assert waiting.wait(60)

    monkeypatch.setattr(fcntl, "flock", seen)
    threads = [threading.Thread(target=cache.cached, args=("thing", "k1", slow)) for _ in range(2)]
    for thread in threads:
        thread.start()
        assert inside.wait(60)
    for thread in threads:
        thread.join(60)
    assert len(calls) == 1 and cache.entry("thing", "k1").is_dir()
    assert capsys.readouterr().err == "waiting for another build of thing-k1\n"


def test_pruning_removes_only_other_keys_of_the_same_name() -> None:
    keys = [cache.key_of(each) for each in range(3)]
    for name, key in (("etcd", keys[0]), ("etcd", keys[1]), ("etcd-x", keys[2])):
        cache.cached(name, key, fill)
    assert cache.prune("etcd", keys[0]) == [cache.entry("etcd", keys[1])]
    assert cache.entry("etcd", keys[0]).exists() and cache.entry("etcd-x", keys[2]).exists()


def test_environment_variables_determine_the_cache_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBEBOOT_LAB_CACHE")
    monkeypatch.setenv("XDG_CACHE_HOME", "/x")
    assert cache.root() == Path("/x/kubeboot-lab")
    monkeypatch.setenv("XDG_CACHE_HOME", "")
    assert cache.root() == Path.home() / ".cache/kubeboot-lab"


def test_the_key_of_a_file_depends_only_on_its_content(tmp_path: Path) -> None:
    for name, text in (("a", "same"), ("b", "same"), ("c", "other")):
        (tmp_path / name).write_text(text)
    a, b, c = (cache.key_of("x", tmp_path / name) for name in "abc")
    assert a == b != c


def test_a_value_without_a_stable_serialization_cannot_be_in_a_key() -> None:
    with pytest.raises(TypeError):
        cache.key_of(object())


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a copy of the lock file, components and image records that a test can modify."""
    home = tmp_path / "vagrant"
    home.mkdir()
    shutil.copytree(lock.COMPONENTS, home / "components")
    shutil.copytree(lock.HERE / "images", home / "images")
    shutil.copy(lock.HERE / "lab.lock.yaml", home)
    monkeypatch.setattr(lock, "HERE", home)
    monkeypatch.setattr(lock, "COMPONENTS", home / "components")
    return home


def keys(home: Path, arch: str = "amd64") -> dict[str, str]:
    return {name: each.key for name, each in lock.load(home / "lab.lock.yaml", arch).executables.items()}


def changed(before: dict[str, str], after: dict[str, str]) -> set[str]:
    return {name for name in before if before[name] != after[name]}


@pytest.mark.parametrize(
    ("path", "rebuilt"),
    [
        ("components/runc/go.mod", {"runc"}),
        ("components/cni-flannel/go.sum", {"cni-flannel"}),
        ("components/pause/pause.c", {"pause"}),
    ],
)
def test_a_changed_component_rebuilds_only_itself(checkout: Path, path: str, rebuilt: set[str]) -> None:
    before, bundle_before = keys(checkout), build.bundle_key((lock.load(checkout / "lab.lock.yaml"),))
    with (checkout / path).open("a") as file:
        file.write("// changed\n")
    assert changed(before, keys(checkout)) == rebuilt
    assert build.bundle_key((lock.load(checkout / "lab.lock.yaml"),)) != bundle_before


@pytest.mark.parametrize(
    ("old", "new", "rebuilt"),
    [
        ("version: v1.5.4", "version: v1.5.5", {"runc"}),
        ("version: 3.10.2", "version: 3.10.3", {"pause"}),
        ("httpd:2.4-alpine", "httpd:2-alpine", set()),
    ],
)
def test_a_changed_lock_file_rebuilds_only_the_affected_executables(
    checkout: Path, old: str, new: str, rebuilt: set[str]
) -> None:
    path = checkout / "lab.lock.yaml"
    before, bundle_before = keys(checkout), build.bundle_key((lock.load(path),))
    path.write_text(path.read_text().replace(old, new))
    assert changed(before, keys(checkout)) == rebuilt
    assert build.bundle_key((lock.load(path),)) != bundle_before


def test_a_comment_rebuilds_nothing(checkout: Path) -> None:
    path = checkout / "lab.lock.yaml"
    before = build.bundle_key((lock.load(path),))
    path.write_text("# a comment\n" + path.read_text())
    assert build.bundle_key((lock.load(path),)) == before


def test_architectures_share_no_cache_keys(checkout: Path) -> None:
    amd, arm = keys(checkout, "amd64"), keys(checkout, "arm64")
    assert changed(amd, arm) == set(amd)


def test_an_unknown_field_in_the_lock_is_an_error(checkout: Path) -> None:
    path = checkout / "images/cluster.yaml"
    path.write_text(path.read_text().replace("stop_signal: SIGUSR1", "stop_sginal: SIGUSR1"))
    with pytest.raises(TypeError, match="stop_sginal"):
        lock.load(checkout / "lab.lock.yaml")


@pytest.mark.parametrize(("name", "is_used"), [("bases", True), ("cluster", True), ("addons", False)])
def test_a_changed_record_changes_only_the_bundles_that_use_it(
    checkout: Path, name: str, is_used: bool
) -> None:
    before, path = lock.load(checkout / "lab.lock.yaml"), checkout / f"images/{name}.yaml"
    path.write_text(path.read_text().replace('user: "655', 'user: "155'))
    after = lock.load(checkout / "lab.lock.yaml")
    assert after.records != before.records and after.executables == before.executables
    assert (build.bundle_key((after,)) != build.bundle_key((before,))) == is_used


@pytest.mark.parametrize("arch", ["amd64", "arm64"])
def test_the_vm_variant_rebuilds_only_the_programs_that_are_patched_for_containers(arch: str) -> None:
    shared, own = lock.load(arch=arch), lock.load(arch=arch, own_kernel=True)
    assert {name for name, each in own.executables.items() if each.key != shared.executables[name].key} == {
        "flanneld",
        "netpol",
    }
    recipe = own.executables["netpol"].recipe
    assert isinstance(recipe, lock.GoRecipe) and recipe.without == ("github.com/google/nftables.patch",)
    assert build.bundle_key((own,)) != build.bundle_key((shared,))


def test_the_previous_release_differs_in_two_images() -> None:
    now, previous = lock.load(), lock.load(previous=True)
    assert previous.executables == now.executables
    other = {each.name: each.debian for name, each in previous.images.items() if each != now.images[name]}
    assert other == {
        "docker.io/library/haproxy:2.6.12": "bookworm",
        "docker.io/osixia/keepalived:2.2.7": "bookworm",
    }
    assert build.bundle_key((previous,)) != build.bundle_key((now,))


def test_a_topic_patch_rebuilds_only_the_executables_of_its_module(checkout: Path) -> None:
    before = keys(checkout)
    (checkout / "components/cluster/patches/github.com/flannel-io/flannel+wireguard.patch").write_text("")
    assert changed(before, keys(checkout)) == {"flanneld"}


@pytest.mark.parametrize("path", ["go.sum", "patches/github.com/google/nftables.patch", "coredns/main.go"])
def test_executables_that_share_a_go_mod_are_rebuilt_together(checkout: Path, path: str) -> None:
    before = keys(checkout)
    with (checkout / "components/cluster" / path).open("a") as file:
        file.write("// changed\n")
    assert changed(before, keys(checkout)) == set(before) - {
        *CONTAINERD,
        "runc",
        "crictl",
        "cni-flannel",
        "pause",
    }


@pytest.mark.parametrize("minor", lock.earlier_minors())
def test_an_earlier_minor_reuses_executables_with_the_same_version(minor: str) -> None:
    now, before = lock.load(), lock.load(minor=minor)
    other = {name for name, each in now.executables.items() if before.executables[name] != each}
    assert {"kubelet", "etcd"} <= other and not other & {"containerd", "coredns", "flanneld", "netpol"}


@pytest.mark.parametrize(
    ("minor", "etcd"),
    [*((minor, "") for minor in (*lock.earlier_minors(), *lock.later_minors())), ("1.33", "v3.5.24")],
)
def test_an_earlier_version_is_built_from_a_go_mod_that_requires_that_version(minor: str, etcd: str) -> None:
    made = lock.load(minor=minor, etcd=etcd).executables
    assert etcd in ("", made["etcd"].version)
    for name, module in (("kubelet", "k8s.io/kubernetes"), ("etcd", "go.etcd.io/etcd/server/v3")):
        recipe = made[name].recipe
        assert isinstance(recipe, lock.GoRecipe)
        assert f"{module} {made[name].version} " in (recipe.directory / "go.mod").read_text().replace(
            "\n", " "
        )


@pytest.mark.parametrize("name", sorted(lock.load(addons=True).data["modules"]))
def test_the_versions_in_the_lock_file_match_go_mod(name: str) -> None:
    fields = lock.load(addons=True).data["modules"][name]
    directory = lock.COMPONENTS / fields.get("directory", name)
    required = dict(re.findall(r"^\s*(?:require )?(\S+) (v\S+)", (directory / "go.mod").read_text(), re.M))
    for package in fields["packages"].values():
        is_own = package.startswith("kubeboot.io/lab/")  # has the version of a module that it requires
        modules = required if is_own else [max((m for m in required if package.startswith(m)), key=len)]
        assert fields["version"] in {required[module] for module in modules}


def test_metrics_server_pins_the_libraries_that_match_its_openapi_types() -> None:
    """With other versions, metrics-server exits at startup because it finds no definition of NodeMetrics."""
    required = (lock.COMPONENTS / "metrics-server/go.mod").read_text()
    assert "k8s.io/apiserver v0.33." in required and "k8s.io/kube-openapi v0.0.0-20250318190949" in required


def test_the_lock_is_consistent() -> None:
    locked = lock.load()
    kubernetes = {"kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy"}
    assert set(locked.images) == kubernetes | {
        "etcd", "coredns", "pause", "flannel", "haproxy", "httpd", "keepalived", "kube-network-policies",
    }  # fmt: skip
    assert set(locked.binaries) <= set(locked.executables)
    assert set(locked.executables) - locked.in_bundle == {"kubeadm"}, "what is never used"
    assert locked.images["flannel"].layers == ("alpine", "alpine-netfilter", "flannel")
    assert locked.images["kube-apiserver"].name.endswith(locked.kubernetes)


def test_the_lab_has_the_images_that_addons_use() -> None:
    locked = lock.load(addons=True)
    images = {component: image.name for component, image in locked.images.items()}
    described = [each for each in addons.available(ClusterSpec()).values() if each.name != "headlamp"]
    assert described
    for addon in described:
        assert {component: images.get(component) for component in addon.images} == addon.images
    assert set(locked.executables) - locked.in_bundle == {"kubeadm"}, "what is never used"


def test_the_go_command_sets_everything_that_affects_its_output(tmp_path: Path) -> None:
    locked = lock.load(arch="arm64")
    recipe = locked.executables["runc"].recipe
    assert isinstance(recipe, lock.GoRecipe)
    command = build_source.go_command("go", recipe, [recipe.package], tmp_path)
    assert command[:6] == ["go", "build", "-v", "-trimpath", "-mod=readonly", "-gcflags=all=-dwarf=false"]
    assert command[6:8] == ["-buildvcs=false", "-tags=netgo,osusergo,seccomp"]
    assert "-extldflags -static" in command[9] and "-X main.version=1.5.4" in command[9]
    assert command[-2:] == [f"{tmp_path}/", "github.com/opencontainers/runc"]
    env = build_source.go_environment(recipe, "arm64")
    assert (env["GOARCH"], env["CGO_ENABLED"], env["GOFLAGS"]) == ("arm64", "1", "")
    assert env["GOTOOLCHAIN"] == locked.data["toolchain"]


def test_every_go_module_requires_the_minor_version_of_the_toolchain() -> None:
    minor = lock.load().data["toolchain"].removeprefix("go").rpartition(".")[0]
    for file in lock.COMPONENTS.glob("*/go.mod"):
        assert f"go {minor}.0" in file.read_text().splitlines(), file


@pytest.mark.needs("linux", "gcc")
def test_pause_is_built_and_prints_its_version(tmp_path: Path) -> None:
    build_source.build([lock.load().executables["pause"]], lock.own_arch(), tmp_path)
    assert tools.run([str(tmp_path / "pause"), "-v"]) == "pause.c 3.10.2\n"


GO = """#!/bin/sh
case "$1 $2" in
"version "*) echo go version go1.27.5 linux/amd64 ;;
"mod download") echo '{"Dir": "'"$MODULE"'"}' ;;
"mod edit") echo "$3" >>go.mod ;;
"list -deps") echo "go: downloading example.org/big v1.2.3" >&2; cat "$MODULE/../packages" ;;
"build -v") (cat go.mod coredns/main.go; ls patched/*/*) >"$MODULE/../built"
  for last; do case $last in */) directory=$last ;; esac; done
  printf 'big\nmain\n' >&2; echo made >"$directory/v"; echo made >"$directory/coredns" ;;
esac
"""


@pytest.mark.needs("patch")
def test_a_go_build_patches_copies_of_modules_and_reports_progress(
    checkout: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.rmtree(checkout / "components/cluster/patches")
    patch = checkout / "components/cluster/patches/example.org/big.patch"
    patch.parent.mkdir(parents=True)
    patch.write_text("--- a/big.go\n+++ b/big.go\n@@ -1 +1 @@\n-old\n+new\n")
    patch.with_name("less.removed").write_text("helper.go\n")
    patch.with_name("less+topic.patch").write_text(patch.read_text())
    module, go = tmp_path / "module", tmp_path / "go"
    module.mkdir()
    (module / "helper.go").touch()
    (module / "big.go").write_text("old\n")
    (tmp_path / "packages").write_text(
        f"true big big 3 {module} big.go\nfalse kept kept 0 {module} big.go\n"
        f"true main main 4 {module} big.go\n"
    )
    go.write_text(GO)
    go.chmod(0o755)
    monkeypatch.setenv("MODULE", str(module))
    monkeypatch.setattr(build_go, "command", lambda: str(go))
    moved = list[str]()
    monkeypatch.setattr(progress, "move", moved.append)
    (tmp_path / "out").mkdir()
    coredns = lock.load().executables["coredns"]
    assert isinstance(coredns.recipe, lock.GoRecipe)
    unpatched = dataclasses.replace(coredns.recipe, without=("example.org/big.patch",))
    build_source.build([dataclasses.replace(coredns, recipe=unpatched)], "amd64", tmp_path / "out")
    assert "example.org/big" not in (tmp_path / "built").read_text() and patch.exists()
    build_source.build([coredns], "amd64", tmp_path / "out")
    assert (tmp_path / "out/coredns").read_text() == "made\n"
    built = (tmp_path / "built").read_text()
    assert "-replace=example.org/big=./patched/example.org/big" in built
    assert built.endswith(
        "patched/example.org/big:\nbig.go\nhelper.go\n\npatched/example.org/less:\nbig.go\n"
    )
    assert (module / "big.go").read_text() == "old\n", "the module cache is not ours to change"
    assert moved[0] == "fetching sources: 1 modules (example.org/big)"
    assert moved[-2].startswith("compiling: 100%") and moved[-1] == ""


@pytest.mark.needs("linux")
def test_a_failed_program_shows_its_last_lines() -> None:
    with pytest.raises(errors.KubebootError) as caught:
        tools.run(["sh", "-c", "seq 40; echo why >&2; exit 3"])
    assert "exited with status 3" in caught.value.message and "why" in caught.value.message


def test_an_interrupted_build_resumes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    locked, made = lock.load(), list[str]()

    def until_the_second(together: Sequence[lock.Executable], arch: str, target: Path) -> None:
        if len(made) == 1:
            made.append("interrupted")
            raise KeyboardInterrupt
        made.append(together[0].name)
        for each in together:
            (target / each.name).write_text(each.name)

    monkeypatch.setattr(build_source, "build", until_the_second)
    monkeypatch.setattr(build_upstream.Releases, "fetch", lambda *_: False)
    with pytest.raises(KeyboardInterrupt):
        build.executables(locked)
    assert "built from source" in capsys.readouterr().err
    found = build.executables(locked)
    assert made == ["kubelet", "interrupted", "containerd", "runc", "crictl", "cni-flannel", "pause"]
    assert all(path.read_text() == name and path.stat().st_mode & 0o111 for name, path in found.items())
    assert set(found) == locked.in_bundle


def test_executables_with_a_reachable_release_are_not_built_from_source(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    built = list[str]()

    def fetch(self: object, upstream: object, names: Sequence[str], arch: str, target: Path) -> bool:
        for name in names:
            (target / name).write_text("released")
        return True

    def compile_(together: Sequence[lock.Executable], arch: str, target: Path) -> None:
        for each in together:
            built.append(each.name)
            (target / each.name).write_text("compiled")

    monkeypatch.setattr(build_upstream.Releases, "fetch", fetch)
    monkeypatch.setattr(build_source, "build", compile_)
    found = build.executables(lock.load())
    assert sorted(built) == ["cni-flannel", "flanneld", "kube-log-runner", "netpol", "pause"]
    assert {path.read_text() for path in found.values()} == {"released", "compiled"}
    assert (found["kubelet"].parent / build.ORIGIN).read_text() == "the upstream's release\n"
