"""containerd's unit, socket, directories and client, for the packages that cannot import `components`."""

from kubeboot.base.quoting import arg

UNIT = "containerd.service"
CONFIG_DIR = "/etc/containerd"
CONFIG = f"{CONFIG_DIR}/config.toml"
DROP_IN_DIR = f"{CONFIG_DIR}/conf.d"
"""User-managed settings. config.toml imports the *.toml files in this directory."""
KEPT = f"{CONFIG_DIR}/kept-by-kubeboot"
"""Marks config.toml as user-managed on an adopted machine. If the first line is a Kubernetes version,
containerd itself is also user-managed until the machine is upgraded to another minor version."""
DATA_DIR = "/var/lib/containerd"
RUN_DIR = "/run/containerd"
OPT_DIR = "/opt/containerd"
SOCKET = f"{RUN_DIR}/containerd.sock"
ENDPOINT = f"unix://{SOCKET}"
"""The socket as it is written in the kubelet's configuration."""
ENDPOINTS = (ENDPOINT, f"unix:///var{SOCKET}")
"""Both spellings that occur in kubeadm's documents. /var/run is a link to /run."""

NAMESPACE = "k8s.io"
"""The containerd namespace of the kubelet's images and containers."""
CTR = f"ctr -n {NAMESPACE}"
SHIM = "containerd-shim"
"""The name prefix of the shim processes that supervise containers."""


def set_aside_hint(root: str = DATA_DIR) -> str:
    """Return how to give containerd empty data. Only a reboot ends the containers that it then forgets."""
    script = (
        f"cd {arg(root)} && systemctl stop kubelet containerd && "
        "mv io.containerd.* $(mktemp -d damaged-XXXX) && "
        f"if grep -qs ^{SHIM} /proc/*/comm; then reboot; fi"
    )
    return f"to set containerd's data aside, run `sudo sh -c {arg(script, own=True)}` on this machine"
