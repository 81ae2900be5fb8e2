"""A dry run of every changing command changes nothing, while the same command line without it does."""

from __future__ import annotations

import dataclasses
import shlex
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import click
import pytest

from kubeboot.base import errors
from kubeboot.cli import app
from kubeboot.cli.commands import ssh
from kubeboot.cli.effects import EFFECTS, Effect
from kubeboot.components.etcd import snapshots
from kubeboot.operations.addons import open_page
from kubeboot.operations.etcd import snapshot
from kubeboot.pki import tokens
from tests.artifacts.test_commands import Desk
from tests.cli import support
from tests.cli.test_effects import VARIABLE
from tests.fakes import charts, downloads, registry, sshd, tls
from tests.fakes.datacentre import kubeadm
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.copies import built_once
from tests.fakes.internet import Internet, a_release
from tests.host.ssh.test_interactive import configure
from tests.variants import long

TOKEN = "abcdef.0123456789abcdef"
PREVIEWS: dict[str, tuple[str, dict[str, str]]] = {"flag": ("--dry-run", {}), "variable": ("--yes", VARIABLE)}


@dataclasses.dataclass(frozen=True)
class Case:
    """A command line, and a text in its preview. `before` are the lines that prepare for it.

    In a data centre, a line is `[MACHINE$] COMMAND`, where the command may also be `poweroff` or `kubeadm`.
    """

    line: str
    shows: str
    before: tuple[str, ...] = ()

    @property
    def words(self) -> list[str]:
        return shlex.split(self.line.rpartition("$ ")[2])

    @property
    def command(self) -> str:
        return next(name for name in EFFECTS if f"{' '.join(self.words)} ".startswith(f"{name} "))


UP = ("up --config small",)
UPGRADED = ("up --config single", "upgrade apply 1.37 --config single")
WITH_TOKEN = (*UP, f"cp-1$ token create {TOKEN}")
BACKUP = (*UP, f"cp-1$ backup create backup {PASSPHRASE}")
LOST = (*BACKUP, "cp-1$ poweroff")
ETCD = ("e-1$ etcd init", "e-1$ etcd export --for members invitation")
THREE_MEMBERS = (*ETCD, "e-2$ etcd join invitation", "e-3$ etcd join invitation")
ADDON = (*UP, "cp-1$ addon enable local-path")
JOIN = f"join 192.0.2.11:8443 --token {TOKEN} --discovery-token-ca-cert-hash {{pin}}"

IN_A_DATA_CENTRE = (
    Case("cp-1$ init", "kube-apiserver.yaml"),
    Case(f"w-2$ {JOIN}", "kubelet", WITH_TOKEN),
    Case("w-1$ reset", "kubelet", UP),
    Case("cp-1$ reset --force", "kubelet", UP),
    Case("up --config small", "2 of 2 machines would change"),
    Case("up --config single", "w-1", UP),
    Case("down --config small", "w-1", UP),
    Case("cp-1$ node remove w-1 --force", "w-1", UP),
    Case("adopt --config adopted", "will run these stages", ("kubeadm",)),
    Case(
        "adopt --config adopted --undo",
        "return w-1 to kubeadm, which restarts",
        ("kubeadm", "adopt --config adopted"),
    ),
    Case("cp-1$ upgrade node", "COMPONENT", UP),
    Case("upgrade apply 1.37 --config small", "to upgrade, run", UP),
    Case("upgrade abort --config single", "to roll back to v1.36", UPGRADED),
    Case("w-1$ upgrade node", "w-1 is drained first", (*UP, "cp-1$ upgrade apply 1.37")),
    Case("os upgrade --config small --reboot always", "w-1", UP),
    Case("os reboot --config small", "w-1", UP),
    Case(f"backup create backup --config small {PASSPHRASE}", "backup", UP),
    Case(f"backup extract backup etcd.db {PASSPHRASE}", "etcd.db", BACKUP),
    Case(f"cp-2$ restore backup {PASSPHRASE}", "cp-2", LOST),
    Case(f"cp-2$ restore backup --drill {PASSPHRASE}", "drill", BACKUP),
    Case(
        "cp-1$ token create --ttl 2h --print-join-command", "create a random token, which expires in 2h", UP
    ),
    Case("cp-1$ token delete abcdef", "delete the token abcdef", WITH_TOKEN),
    Case(
        "access issue alice --role view --config small", "720h, with the role view in the whole cluster", UP
    ),
    Case("cp-1$ access revoke alice", "revoke alice:", (*UP, "cp-1$ access issue alice --role view")),
    Case("cp-1$ certs upload", "replace the previous upload", (*UP, "cp-1$ certs upload")),
    Case("cp-1$ certs renew", "apiserver", UP),
    Case("certs rotate-ca sa --config small --until trust", "runs on cp-1, w-1", UP),
    Case(
        "certs rotate-ca sa --config small --undo",
        "the old key is used again",
        (*UP, "certs rotate-ca sa --config small --until sign"),
    ),
    Case("e-1$ etcd init", "etcd.yaml"),
    Case("e-2$ etcd join invitation", "etcd", ETCD),
    Case("e-1$ etcd export access", "create access for control planes", ETCD),
    Case("e-3$ etcd set-aside", "move its data", THREE_MEMBERS),
    Case("e-1$ etcd remove e-3", "e-3", (*THREE_MEMBERS, "e-3$ poweroff")),
    Case("e-1$ etcd recover", "etcd", (*THREE_MEMBERS, "e-3$ poweroff", "e-2$ poweroff")),
    Case("cp-1$ etcd snapshot save etcd.db", "etcd.db with a snapshot from", UP),
    Case("cp-1$ etcd snapshot save", "save a snapshot in /var/lib/etcd-snapshots", UP),
    Case("cp-1$ etcd snapshot restore etcd.db", "etcd", (*UP, "cp-1$ etcd snapshot save etcd.db")),
    Case("kubeconfig --merge --config small", "write the context shop", UP),
    Case("cp-1$ kubeconfig --merge", "write the context shop", UP),
    Case("cp-1$ addon enable local-path", "StorageClass", UP),
    Case("cp-1$ addon disable local-path --delete-volumes", "delete", ADDON),
    Case("cp-1$ verify", "4 test pods", UP),
    Case("cloud-init --virtual-ip 192.0.2.100", "create user-data/worker.yaml"),
    Case("cp-1$ support -o support.tar.gz", "add versions.json", UP),
)
OVER_SSH = (
    Case("exec -- touch {here}/new", "run `touch {here}/new` on cp-1"),
    Case("ssh cp-1 -- 'echo > {here}/new'", "run `echo > {here}/new` as"),
    Case("cp -r tree cp-1:{here}/new", "copy tree/a to cp-1:{here}/new/a"),
    Case("cp cp-1:{here}/tree/a tree/b", "replace tree/b with cp-1:"),
)
WITH_DOWNLOADS = (
    Case("artifacts lock --arch amd64", "add the checksum of https://dl.k8s.io/"),
    Case("artifacts pull --arch amd64 --to usb", "for amd64 to usb"),
    Case("bundle create --arch amd64 --to new/bundle", "create new/bundle, a bundle of Kubernetes v1."),
    Case(
        "bundle create --arch amd64 --from usb --to bundle",
        "create bundle",
        ("artifacts pull --arch amd64 --to usb",),
    ),
    Case(
        "bundle push bundle {registry}/k8s",
        "blobs that the registry lacks",
        ("bundle create --arch amd64 --to bundle",),
    ),
)
READ_ARGUMENTS = {
    "plan": "--config single",
    "completion": "bash",
    "addon show": "local-path",
    "etcd snapshot status": "etcd.db",
    **dict.fromkeys(("backup show", "backup verify"), f"backup {PASSPHRASE}"),
    **dict.fromkeys(("config migrate", "bundle show", "bundle verify"), "small"),
}
IMPORT = Case("addon import shop.tgz", "create addons/shop/addon.yaml")
OPEN = Case("cp-1$ open headlamp --no-browser", "issue a token", (*UP, "cp-1$ addon enable headlamp"))


def each(cases: tuple[Case, ...]) -> Any:
    return pytest.mark.parametrize("case", cases, ids=lambda case: case.line)


def find_command(name: str) -> click.Command:
    command: Any = app.cli
    for word in name.split():
        command = command.get_command(click.Context(command), word)
    return command  # type: ignore[no-any-return]


def test_every_changing_command_has_a_preview_and_a_case() -> None:
    changing = {name for name, effect in EFFECTS.items() if effect is not Effect.NOTHING}
    own_options = {
        name: {each.name for each in find_command(name).params if each.expose_value} for name in EFFECTS
    }
    assert {name for name in EFFECTS if "dry_run" in own_options[name]} == changing
    assert {
        case.command for case in (*IN_A_DATA_CENTRE, *OVER_SSH, *WITH_DOWNLOADS, IMPORT, OPEN)
    } == changing


def check(
    case: Case,
    run: Callable[..., Any],
    state: Callable[[], object],
    *more: str,
    previews: Iterable[str] = PREVIEWS,
    **names: object,
) -> None:
    """Run the case with the flag and without a terminal, with the variable and --yes, and then for real."""
    command, before = case.command.split(), state()
    rest = (*more, *(word.format(**names) for word in case.words[len(command) :]))
    for flag, env in (PREVIEWS[name] for name in previews):
        ran = run(*command, flag, *rest, env=env)
        assert ran.code == 0 and case.shows.format(**names) in ran.out, ran.out + ran.err
        assert state() == before and getattr(ran, "log", None) is None
    ran = run(*command, "--yes", *rest)
    assert ran.code == 0 and state() != before, ran.out + ran.err


def read_tree(directory: str | Path) -> dict[Path, object]:
    paths = (path for path in Path(directory).rglob("*") if path.name != ".copy")  # a data centre's own file
    return {path: path.is_file() and path.read_bytes() for path in paths}


@built_once
def prepared(lines: tuple[str, ...]) -> DataCentre:
    if not lines:
        centre = DataCentre()
        for name, machines in (("small", "cp-1 w-1"), ("single", "cp-1")):
            file = centre.config(machines, clusterName="shop", kubernetesVersion="1.36")
            centre.write(name, Path(centre.directory, file).read_text())
        return centre
    centre = prepared(lines[:-1])
    machine, _, line = lines[-1].rpartition("$ ")
    if line == "poweroff":
        centre[machine].power_off()
        centre.wait()
    elif line == "kubeadm":
        kubeadm.create(centre, {"cp-1": "control-plane", "w-1": "worker"}, "v1.37.3")
        centre.write("adopted", Path(centre.directory, centre.config("cp-1 w-1")).read_text())
    else:
        centre.run(line, on=machine or "workstation").require_success()
    return centre


def check_in_data_centre(case: Case, changes: list[object], previews: Iterable[str] = PREVIEWS) -> None:
    centre, machine = prepared(case.before), case.line.rpartition("$ ")[0] or "workstation"

    def run(*words: str, **options: Any) -> Any:
        result = centre.run(shlex.join(words), on=machine, **options)
        changes.extend((*result.changes, *result.disruptions))
        return result

    centre[machine].on_start[snapshots.SERVICE] = save_scheduled_snapshot
    authority = centre["cp-1"].files.get("/etc/kubernetes/pki/ca.crt")
    pin = tokens.pin(authority.data) if authority else ""
    check(case, run, lambda: (list(changes), read_tree(centre.directory)), previews=previews, pin=pin)


def save_scheduled_snapshot(machine: Any) -> None:
    data = machine.centre.snapshot(machine.centre.cluster_of(machine.name))
    machine.write("/var/lib/etcd-snapshots/etcd-000001-20260101T000000Z.db", data)


@pytest.mark.sim
@pytest.mark.slow
@each(IN_A_DATA_CENTRE)
@pytest.mark.parametrize("previews", ["variable", long("flag variable")])
def test_a_command_for_a_cluster(case: Case, previews: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The variable comes with --yes, so that no confirmation stops a command that overlooks the dry run."""
    if case.line.endswith("snapshot save"):  # the snapshot is not on the real disk
        monkeypatch.setattr(snapshot, "file_sha256", str)
    check_in_data_centre(case, [], previews.split())


@pytest.mark.sim
@pytest.mark.slow
def test_opening_a_page(monkeypatch: pytest.MonkeyPatch) -> None:
    served: list[object] = []
    monkeypatch.setattr(open_page.PortServer, "serve_forever", lambda server: served.append(server))
    check_in_data_centre(OPEN, served)


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (directory := tmp_path / "here").mkdir()
    monkeypatch.chdir(directory)
    return directory


@pytest.mark.ssh
@pytest.mark.slow
@each(OVER_SSH)
def test_a_command_over_ssh(case: Case, here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    binary = ssh._binary  # captured streams have no file descriptor
    monkeypatch.setattr(ssh, "_binary", lambda ctx, stream: binary(ctx, None))
    (here / "tree").mkdir()
    for name in "ab":
        (here / "tree" / name).write_text(name)
    with sshd.running(here.parent) as server:
        check(case, support.run, lambda: read_tree(here), *configure(server), here=here)


@pytest.mark.sim
@pytest.mark.slow
@each(WITH_DOWNLOADS)
def test_a_command_for_artifacts(case: Case, here: Path) -> None:
    target, certificate = registry.Registry(), tls.issued(downloads.authority(), "registry", "127.0.0.1")
    with (
        Internet(a_release()).running() as internet,
        tls.Server(target.answer, certificate).running() as server,
    ):
        desk = Desk(here, internet)
        desk.configure()
        assert all(desk(*line.split()).code == 0 for line in case.before)

        def state() -> object:
            return read_tree(here), [each for each in target.asked if each.method not in ("GET", "HEAD")]

        check(case, support.run, state, "--config", "c.yaml", registry=server.address)
        if case.command.startswith("artifacts"):
            assert desk(*case.words, "--dry-run").out == "nothing would change\n"


def test_importing_a_chart(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    charts.use_chart(monkeypatch, lambda values: [charts.a_deployment()])
    check(IMPORT, support.run, lambda: read_tree(here))


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        f"token create {TOKEN}",
        "token delete zzzzzz",
        "access issue alice --role missing",
        "access revoke nobody",
        "upgrade abort",
        "upgrade apply 1.35",
        "adopt --undo",
        "certs rotate-ca sa --undo",
        "etcd snapshot save small",
        "etcd snapshot save small/etcd.db",
        "support -o small",
        "support -o missing/support.tar.gz",
        "open headlamp",
    ],
)
def test_a_dry_run_is_refused_like_the_real_command(line: str) -> None:
    centre = prepared(WITH_TOKEN)
    dry, real = (centre.run(line, on="cp-1", env=env) for env in (VARIABLE, {}))
    assert dry.code == real.code != 0
    assert dry.err.partition("error:")[2] == real.err.partition("error:")[2]


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name, effect in EFFECTS.items() if effect is Effect.NOTHING])
def test_a_command_that_is_declared_to_change_nothing_changes_nothing(name: str) -> None:
    centre = prepared((*BACKUP, "cp-1$ etcd snapshot save etcd.db"))
    before = read_tree(centre.directory)
    result = centre.run(f"{name} {READ_ARGUMENTS.get(name, '')}", on="cp-1", env=VARIABLE)
    assert result.code != errors.UsageProblem.exit_code, result.text
    assert (result.changes, read_tree(centre.directory)) == ([], before)


@pytest.mark.sim
@pytest.mark.slow
def test_the_preview_of_a_rotation_ends_where_the_rotation_would() -> None:
    result = prepared(UP).run("certs rotate-ca sa --config small --until trust --dry-run -o json")
    assert [each["stage"] for each in result.events[-1]["stages"]] == ["create", "trust"]


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("line", ["etcd recover", "etcd snapshot restore etcd.db"])
def test_a_confirmation_names_the_cluster(line: str) -> None:
    assert "cluster shop (192.0.2.11:8443)" in prepared(UP).run(line, on="cp-1").err
    assert "its etcd cluster (192.0.2." in prepared(ETCD).run(line, on="e-1").err
