"""The messages about shared keys that are damaged, outdated or disputed. No hint destroys a copy."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence

from kubeboot.base import errors, printable
from kubeboot.base.paths import PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.cluster.state import key_groups, key_witnesses
from kubeboot.cluster.state.lost_keys import Dispute, LostKeys
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.preflight.model import Finding

_UNCHANGED = "; nothing was changed"
_REPAIR = "run `kubeboot up`, which installs the cluster's valid copy, and keeps the replaced file"


def choose(keys: LostKeys, names: Sequence[str]) -> LostKeys:
    """Apply --keys-from. Raise if it names no server, or one whose copy the evidence refutes."""
    if not names:
        return keys
    known = [each.name for each in keys.machines]
    if strangers := [name for name in names if name not in known]:
        raise errors.UsageProblem(
            f"--keys-from names {', '.join(strangers)}, but keys were read only from "
            f"{', '.join(known) or 'no machine'}{_UNCHANGED}",
            hint="run the same command without --keys-from; it prints the choices if there are any",
        )
    if not keys.disputes and all(name in keys.wrong for name in names):
        raise errors.KubebootError(
            f"--keys-from does not install a key that is not valid{_UNCHANGED}{_lines(keys.wrong, names)}",
            hint="run `kubeboot up` again without --keys-from, which installs the valid copy",
            reason="KB_KEYS_DIFFER",
        )
    return keys.choosing(names)


def refusal(
    keys: LostKeys, unread: Sequence[str] = (), *, rotates: bool = False
) -> errors.KubebootError | None:
    """Return the error for files without a copy that is known to be valid. `unread` machines may have one."""
    disputes = [each for each in keys.disputes if not (rotates and each.rotation)]
    if lost := [each for each in disputes if not each.choices]:
        return _lost(lost, unread)
    if not disputes:
        return None
    choices = (
        f"to keep {', '.join(owners)}, run `kubeboot up --keys-from {arg(names)}`"
        for owners, names in _choices(disputes, keys.wrong)
    )
    return errors.KubebootError(
        f"nothing shows which copy of {_paths(disputes)} is the cluster's{_UNCHANGED}{_copies(disputes)}",
        hint=f"choose the files for all machines; the others are kept as copies: {'; '.join(choices)}",
        reason="KB_KEYS_DISPUTED",
    )


def _choices(disputes: Sequence[Dispute], damaged: Container[str]) -> Iterator[tuple[Sequence[str], str]]:
    """Yield the machines that agree in all disputes, and the value of --keys-from that decides for them."""
    sides: dict[tuple[tuple[str, ...], ...], list[str]] = {}
    for name in dict.fromkeys(name for each in disputes for owners in each.choices for name in owners):
        side = tuple(next((owners for owners in each.choices if name in owners), ()) for each in disputes)
        sides.setdefault(side, []).append(name)
    for side, names in sides.items():
        others = (each.choices[0][0] for each, owners in zip(disputes, side, strict=True) if not owners)
        yield names, ",".join(dict.fromkeys((min(names, key=damaged.__contains__), *others)))


def _lost(disputes: Sequence[Dispute], unread: Sequence[str]) -> errors.KubebootError:
    names = ", ".join(dict.fromkeys(name for each in disputes for name in each.copies))
    hint = f"copy the files back to {names} from a backup, or from where you keep them offline"
    hint += f", or bring back {', '.join(unread)}" if unread else ""
    if loaded := ", ".join(dict.fromkeys(name for each in disputes for name in each.loaded)):
        hint += f"; reboot {loaded}, one machine at a time, so that no component keeps the wrong key"
    hint += "; then run the same command again"
    otherwise = "restore a backup with `kubeboot restore FILE`"
    if all(each.rotation for each in disputes):
        otherwise = f"replace the key with `kubeboot certs rotate-ca {arg(disputes[0].rotation)}`"
    return errors.KubebootError(
        f"no machine that was read has a valid copy of {_paths(disputes)}; no new key is created, and "
        f"nothing was changed{_copies(disputes)}",
        hint=f"{hint}; if nothing has a copy, {otherwise}",
        reason="KB_KEYS_DIFFER",
    )


def _paths(disputes: Sequence[Dispute]) -> str:
    return ", ".join(path for each in disputes for path in each.paths)


def _copies(disputes: Sequence[Dispute]) -> str:
    return "".join(f"\n  {name}: {text}" for each in disputes for name, text in each.copies.items())


def _lines(wrong: Mapping[str, Mapping[str, str]], names: Sequence[str]) -> str:
    return "".join(f"\n  {name}: {path}: {why}" for name in names for path, why in wrong[name].items())


def unrepaired(keys: LostKeys) -> errors.KubebootError | None:
    """Return the error of a command that would use wrong files, but does not repair them."""
    if not keys.wrong:
        return None
    return errors.KubebootError(
        f"{', '.join(keys.wrong)} {'has' if len(keys.wrong) == 1 else 'have'} shared keys that are not the "
        f"cluster's{_UNCHANGED}{_lines(keys.wrong, [*keys.wrong])}",
        hint=f"{_REPAIR}; then run the same command again",
        reason="KB_KEYS_DIFFER",
    )


def on_one_machine(keys: LostKeys) -> errors.KubebootError | None:
    """Return the refusal of a command that has read only one machine, so that others may have the files."""
    if error := refusal(keys):
        error.hint = f"run `kubeboot up`, which compares all machines; without another one, {error.hint}"
    return error


def retired(
    record: Rotation | None, files: Mapping[str, bytes], machine: str, *, rotates: bool = False
) -> errors.KubebootError | None:
    """Return the error for the retired key of a lead, to which all machines were rolled back."""
    group = next((each for each in key_groups.GROUPS if record and each.subject == record.subject), None)
    if not (record and group and key_witnesses.is_retired(record, group.read(files))):
        return None
    subject = group.subject if group in (key_groups.SA, key_groups.FRONT_PROXY) else ""
    paths = tuple(f"{PKI_DIR}/{name}" for name in group.names)
    dispute = Dispute(paths, {machine: key_witnesses.RETIRED}, rotation=subject, loaded=(machine,))
    return refusal(LostKeys(disputes=(dispute,)), rotates=rotates)


def findings(keys: LostKeys) -> Iterator[Finding]:
    """Yield a finding for each machine that differs, and one for the files that nothing decides."""
    for name, files in keys.wrong.items():
        for path, why in files.items():
            yield Finding("SharedKey", f"{path} on {name} is not valid: {why}", _REPAIR, host=name)
    if error := refusal(keys):
        yield Finding(
            "SharedKey", printable.continued(error.message.replace(_UNCHANGED, "")), error.hint or ""
        )
