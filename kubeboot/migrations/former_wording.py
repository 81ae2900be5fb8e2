"""Comments that kubeboot 1.0 worded differently, in files whose change restarts a component.

Both wordings count as the same content, so existing clusters keep their files and digests. To reword one of
these comments again, change its template and its key below.
"""

# ruff: noqa: E501
from __future__ import annotations

FORMER = {
    # haproxy/haproxy.cfg.j2
    "This is the local load balancer for the cluster's API servers.":
        "The local way to the API servers of this cluster.",
    "haproxy.cfg consists of haproxy.base.cfg, followed by the server lines.":
        "haproxy.cfg is haproxy.base.cfg and the servers.",
    "After a reload, the old worker serves its open connections, but only for this many reloads.":
        "A reload leaves the old process to its connections; of more than these the oldest ends.",
    "Each retry uses another server, because a retry on the same one waits for a second.":
        "Another server at once: a second try at one that refuses would come a second later.",
    "Many clients time out after a second, so haproxy must try another server before that.":
        "Less than a client's own patience, which is often a second: there are others to try.",
    "A kubelet can hang if its connection is accepted while all servers are down.":
        "To accept while every server is down would keep a kubelet talking to nobody for ever.",
    "This health check depends only on haproxy, not on the servers.":
        "Answers as long as haproxy itself does, whatever the state of the servers.",
    "keepalived holds the virtual IP only while at least one API server is up.":
        "What keepalived asks: who has the virtual address must have somewhere to lead to.",
    "This section must be the last, because a timer appends the server lines to it.":
        "The servers, one a line, are kept current while haproxy runs: nothing may follow them.",
    "With round robin, every machine would send its first connection to the same server.":
        "Several clients on several machines: no server is everybody's first.",
    # haproxy/follow.sh
    "Runs haproxy on a Node that kubeadm has joined, and reloads it when the server lines in the ConfigMap change.\n"
    "# haproxy replaces this shell, so $$ is the PID of its master process.":
        "haproxy on a node that others joined: each control plane has a server's line in the ConfigMap, whose files the\n"
        "# kubelet renews. haproxy takes the place of this shell, so its master has the shell's number.",
    "# A slow API server is better than none.":
        "# a slow API server is better than none",
    "The kubelet is updating the files.":
        "the kubelet is putting other files there",
    # keepalived/keepalived.conf.j2
    "VRRP assigns the virtual IP to one machine of this group.":
        "VRRP: one of the machines of this group has the virtual address.",
    "haproxy reports whether an API server is up. wget has no -T, because some BusyBox builds reject it.":
        "haproxy itself says whether it has an API server to lead to. Not every busybox has a wget that bears -T.",
    "A shell starts wget, because keepalived before 2.3 would resolve the link and run plain busybox.":
        "The shell keeps the name wget: keepalived before 2.3 would resolve that link and start busybox itself.",
    "All machines have the same priority, and one that returns does not take the virtual IP back.":
        "Nobody is the first by right: who comes back does not take the address from who has it.",
    "Gratuitous ARP is repeated for neighbours that have missed a failover.":
        "Who has missed that the address moved learns it later.",
    # flannel/publish.sh
    "Installs the CNI configuration once flannel is ready. A sandbox that fails earlier waits 15 s for a retry.":
        "Makes the node ready for pods once flannel is: a sandbox that is tried before has to wait 15 s for its turn.",
    "# DEVICE HEADER_BYTES":
        "# the device, and the size of its headers",
    # kube-proxy/config.conf.j2
    "An unprivileged kube-proxy cannot set these values, so kubeboot sets them on the machine.":
        "Without privileges it may not set these; kubeboot sets them on the machine.",
    "The default delays new endpoints by a second. Frequent syncs are cheap, because they are incremental.":
        "Its default of a second is a second in which a new endpoint does not answer; nftables are changed in part.",
    "NodePorts are not opened on 127.0.0.1 or on the machine's other networks.":
        "Not every address: what listens on 127.0.0.1 and on other networks stays there.",
    # containerd/config.toml.j2
    "The default is one second, but the kubelet reads container statistics only every ten seconds.":
        "By default each container is asked for its statistics every second; the kubelet reads them every ten.",
    "This machine lacks CAP_SYS_RESOURCE, so it cannot lower a process's oom_score_adj.":
        "this machine may not lower a process's oom_score_adj (no CAP_SYS_RESOURCE)",
    # systemd/kubelet.service.j2
    "With this type, the main process already has the kubelet's environment when the start completes.":
        "started when it is the kubelet's own process, with its environment, and not systemd's copy",
    # kubelet/10-kubeadm.conf.j2
    "Written by kubeboot. Unlike the file in kubeadm's packages, this one has no bootstrap kubeconfig, because the\n"
    "# client certificate exists before the kubelet starts.":
        "Written by kubeboot, as kubeadm's packages have it. There is no bootstrap kubeconfig: the client certificate\n"
        "# is there before the kubelet starts.",
    "Set your own flags as KUBELET_EXTRA_ARGS, in the first file on Debian or the second on RHEL.":
        "KUBELET_EXTRA_ARGS: yours, on Debian and Ubuntu in the first file, on the RHEL family in the second",
    # systemd/kubeboot-service-route.service.j2
    "Route for Service addresses on a machine without a default route":
        "A way to the services' addresses on a machine without a default route",
}  # fmt: skip
_ENCODED = tuple((current.encode(), former.encode()) for current, former in FORMER.items())


def canonical(content: bytes | str) -> bytes:
    """Return the content as kubeboot 1.0 would have written it."""
    data = content.encode() if isinstance(content, str) else content
    for current, former in _ENCODED:
        data = data.replace(current, former)
    return data


def is_same(one: bytes | str | None, other: bytes | str) -> bool:
    """Return whether two texts differ at most in the wording of these comments."""
    return one == other or (one is not None and canonical(one) == canonical(other))
