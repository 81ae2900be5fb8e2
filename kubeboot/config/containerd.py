"""containerd on a machine, for packages below `components`: its unit, socket, directories and client."""

UNIT = "containerd.service"
CONFIG_DIR = "/etc/containerd"
CONFIG = f"{CONFIG_DIR}/config.toml"
DROP_IN_DIR = f"{CONFIG_DIR}/conf.d"
"""Users' own settings; config.toml imports the files *.toml."""
KEPT = f"{CONFIG_DIR}/kept-by-kubeboot"
"""On an adopted machine: config.toml is its owner's. If its first line is a version of Kubernetes, so is
containerd itself, until the machine gets another minor."""
DATA_DIR = "/var/lib/containerd"
RUN_DIR = "/run/containerd"
OPT_DIR = "/opt/containerd"
SOCKET = f"{RUN_DIR}/containerd.sock"
ENDPOINT = f"unix://{SOCKET}"
"""The socket as the kubelet's configuration names it."""
ENDPOINTS = (ENDPOINT, f"unix:///var{SOCKET}")
"""Both ways in which kubeadm's documents write it: /var/run leads to /run."""

NAMESPACE = "k8s.io"
"""The kubelet's images and containers are in this one."""
CTR = f"ctr -n {NAMESPACE}"
SHIM = "containerd-shim"
"""How the names of the processes that hold containers begin."""
