"""The fixes that preflight prints work, and unexpected content in third-party files does not crash it."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from kubeboot.artifacts.releases import find_release
from kubeboot.host.model import Chain, IptablesTable
from tests.preflight import seeds
from tests.preflight.seeds import Stage, put

pytestmark = pytest.mark.sim


@pytest.mark.parametrize("root", ["/etc", "/run", "/usr/lib"])
def test_the_fix_for_zram_masks_the_file_that_enables_it(root: str) -> None:
    """An empty file of the same name in /etc takes precedence over all others."""
    stage = Stage(seeds.fit())
    put(f"{root}/systemd/zram-generator.conf.d/a.conf", "[zram0]\n")(stage)
    [found] = stage.findings()
    assert "install -D /dev/null /etc/systemd/zram-generator.conf.d/a.conf;" in found.hint


FIXED_BY_SED = (
    ("/etc/fstab", "/dev/vda1 / ext4 rw 0 1\n", "/dev/vda2 none swap\n"),
    ("/etc/sysctl.d/99-zz.conf", "net.ipv4.ip_forward_use_pmtu = 0\n", "-net/ipv4/ip_forward = 0\n"),
    ("/etc/modprobe.d/cis.conf", "# of the CIS guide\n", "install  br-netfilter\t/bin/true\n"),
)


@pytest.mark.needs("linux")
@pytest.mark.parametrize(("path", "kept", "wrong"), FIXED_BY_SED, ids=[row[0] for row in FIXED_BY_SED])
def test_the_sed_fix_disables_only_the_offending_line(
    path: str, kept: str, wrong: str, tmp_path: Path
) -> None:
    stage = Stage(seeds.fit())
    put(path, kept + wrong)(stage)
    [found] = stage.findings()
    (tmp_path / "file").write_text(kept + wrong)
    command = found.hint.split(" && ")[0].replace(path, str(tmp_path / "file"))
    subprocess.run(["sh", "-c", command], check=True)
    left = (tmp_path / "file").read_text()
    assert kept in left and f"\n{wrong}" not in left
    put(path, left)(stage)
    assert stage.findings() == ()


def test_the_fix_for_leftover_chains_has_a_command_for_each_backend() -> None:
    stage = Stage(seeds.fit())
    stage.host.chains += [Chain(family, "nat", "CNI-HOSTPORT-DNAT") for family in ("ip", "ip6")]
    stage.host.chains.append(Chain("ip", "own", "KUBE-SERVICES"))
    stage.host.iptables_tables = [IptablesTable("ip6tables-legacy", "nat", ("KUBE-SERVICES", "MINE"))]
    [found] = stage.findings()
    assert found.message.startswith("4 chains")
    pattern = "'KUBE-|CNI-|FLANNEL-|cali-|CILIUM_|WEAVE-|ANTREA-|KUBE_|FLANNEL_'"
    assert found.hint.split("; ") == [
        f"iptables-save | grep -vE {pattern} | iptables-restore",
        f"ip6tables-save | grep -vE {pattern} | ip6tables-restore",
        "nft delete table ip own",
        f"ip6tables-legacy-save | grep -vE {pattern} | ip6tables-legacy-restore",
        "or reboot",
    ]


NETWORKD = "/etc/systemd/network"


@pytest.mark.parametrize(
    ("text", "taken"),
    [
        ("[Match]\nName=en* eth*\n[Network]\nDHCP=yes\n", ""),
        ("[Match]\nMACAddress=52:54:00:12:34:56\nName=*\n", ""),
        ("[Match]\nName=*\n[Link]\nUnmanaged=yes\n", ""),
        ("[Match]\nType=ether\n", "veth0a1b2c3d"),
        ("[Match]\nName=!eth0 eth1\nVirtualization=!container\n", "cni0, flannel.1, veth0a1b2c3d"),
        ("[Match]\nKind=bridge\n[Network]\nDHCP=yes\n", "cni0"),
    ],
)
def test_the_first_matching_network_file_decides_which_links_networkd_manages(text: str, taken: str) -> None:
    stage = Stage(seeds.fit())
    seeds.run("systemd-networkd.service")(stage)
    put(f"{NETWORKD}/20-wired.network", text)(stage)
    found = [finding.message.rpartition(" matches ")[2] for finding in stage.findings()]
    assert found == ([taken] if taken else [])
    put(f"{NETWORKD}/00-kubeboot.network", "[Match]\nName=cni* flannel* veth*\n[Link]\nUnmanaged=yes\n")(
        stage
    )
    assert stage.findings() == ()


def test_another_haproxy_port_is_suggested_only_before_the_cluster_exists() -> None:
    stage = Stage(seeds.fit())
    for port in (8443, 9444):
        seeds.listen(port, process="incusd")(stage)
    [found] = stage.findings()
    assert found.hint.endswith(
        "set another port for haproxy in the configuration: loadBalancer: {port: 10443}"
    )
    seeds.cluster()(stage)
    assert "loadBalancer" not in stage.findings()[0].hint


def test_sysctl_conf_is_checked_only_if_sysctl_d_links_to_it() -> None:
    stage = Stage(seeds.fit())
    put("/etc/sysctl.conf", "net.ipv4.ip_forward=0\n")(stage)
    assert stage.findings() == ()
    seeds.link_to("/etc/sysctl.d/99-sysctl.conf", "../sysctl.conf")(stage)
    [found] = stage.findings()
    assert found.hint.startswith("sed -i --follow-symlinks -E ")


ODD = (
    "disabled_plugins = 3\n",
    "imports = 3\n",
    "disabled_plugins = [[1], 2]\nplugins = []\n",
    'imports = ["/etc/containerd/conf.d/*.toml"]\nplugins = []\n',
)


@pytest.mark.parametrize("text", ODD)
def test_a_containerd_config_with_unexpected_types_does_not_crash_preflight(text: str) -> None:
    stage = Stage(seeds.fit())
    put("/etc/containerd/config.toml", text)(stage)
    put("/etc/containerd/conf.d/a.toml", "plugins = 3\n")(stage)
    assert stage.findings() == ()


@pytest.mark.parametrize(
    ("os_id", "firmware", "place"),
    [
        ("debian", "/boot/firmware/cmdline.txt", "the single line in /boot/firmware/cmdline.txt"),
        ("debian", "/boot/cmdline.txt", "the single line in /boot/cmdline.txt"),
        ("debian", "/boot/grub/grub.cfg", "update-grub"),
        ("rhel", "/boot/grub2/grub.cfg", "grubby"),
    ],
)
def test_the_fix_for_the_memory_cgroup_names_the_machines_boot_loader(
    os_id: str, firmware: str, place: str
) -> None:
    stage = Stage(seeds.fit())
    seeds.facts(os_ids=(os_id,))(stage)
    put(firmware)(stage)
    put("/sys/fs/cgroup/cgroup.controllers", "cpuset cpu io pids\n")(stage)
    [found] = stage.findings()
    assert found.hint.startswith("add cgroup_enable=memory to ") and place in found.hint


def test_an_empty_sysconfig_file_from_the_kubelet_rpm_overrides_etc_default_kubelet() -> None:
    stage = Stage(seeds.fit(), touched=True)
    put("/etc/default/kubelet", "KUBELET_EXTRA_ARGS=--fail-swap-on=false\n")(stage)
    seeds.facts(swap=("/swapfile",))(stage)
    assert stage.findings() == ()
    put("/etc/sysconfig/kubelet", "KUBELET_EXTRA_ARGS=\n")(stage)
    swap, flags = stage.findings()
    assert swap.name == "Swap" and "/etc/default/kubelet have no effect" in flags.message


def test_the_finding_about_selinux_does_not_claim_that_pods_are_confined() -> None:
    stage = Stage(seeds.fit())
    seeds.facts(selinux="enforcing", os_ids=("rhel",), commands=seeds.FIT.commands | {"dnf"})(stage)
    [found] = stage.findings()
    assert "the kubelet's flags" in found.message and "etcd" not in found.message
    assert found.hint.startswith("dnf install container-selinux;")


@pytest.mark.parametrize("name", ["containerd", "runc"])
@pytest.mark.parametrize(("step", "warns"), [((0, 0, 0), 0), ((0, 0, 9), 0), ((0, 1, 0), 1), ((1, 0, 0), 1)])
def test_a_downgrade_to_an_older_minor_is_reported_without_a_promise(
    name: str, step: tuple[int, ...], warns: int
) -> None:
    stage = Stage(seeds.fit())
    release = find_release(stage.spec.kubernetes_version, "amd64")
    (own,) = (each.version.lstrip("v") for each in release.executables if each.name == name)
    installed = ".".join(str(int(part) + more) for part, more in zip(own.split("."), step, strict=True))
    stage.host.tool_versions[name] = installed
    put("/etc/containerd/config.toml", 'disabled_plugins = ["cri"]\n')(stage)  # as Docker's package has it
    found = {finding.name: finding.message for finding in stage.findings()}
    assert "CRIDisabled" in found and "not affected" not in str(found)
    assert all(version in found.get(f"Newer-{name}", "") for version in (installed, own)) == warns
