"""Known causes of failures: the pattern of a log line or an event, what it means, and how to fix it."""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Callable

from kubeboot.config import containerd
from kubeboot.engine import cause_checks
from kubeboot.host import distributions
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts

Still = Callable[[HostView, str], bool]
"""A function that tells whether a machine is in the state that a log line reports."""


@dataclasses.dataclass(frozen=True)
class Cause:
    """A pattern of a log line, what it means, and how to fix it."""

    id: str
    expression: str
    meaning: str
    fix: str
    is_still_true: Still | None = None
    """Checks on the machine whether the cause is possible."""
    fix_on_machine: Callable[[Facts], str] | None = None
    """The fix with the commands of a machine's distribution."""
    logged_by: str | None = None
    """The only program in whose log the pattern has this meaning."""

    @functools.cached_property
    def pattern(self) -> re.Pattern[str]:
        """Compiled on first use, because only a failed run needs it."""
        return re.compile(self.expression, re.IGNORECASE)

    def for_machine(self, host: HostView) -> Cause:
        """Return the cause with the fix for this machine."""
        return (
            dataclasses.replace(self, fix=self.fix_on_machine(host.facts())) if self.fix_on_machine else self
        )

    @property
    def hint(self) -> str:
        """The fix, followed by the advice to run the command again unless the fix already says so."""
        return self.fix if "again:" in self.fix else f"{self.fix}; then run the same command again"

    def is_possible(self, host: HostView, line: str) -> bool:
        """Return whether the cause is consistent with the state of the machine."""
        return self.is_still_true is None or self.is_still_true(host, line)


def cause(
    id: str,
    pattern: str,
    meaning: str,
    fix: str,
    still: Still | None = None,
    *,
    on_machine: Callable[[Facts], str] | None = None,
    logged_by: str | None = None,
) -> Cause:
    """Return a cause whose pattern ignores case."""
    return Cause(id, pattern, meaning, fix, still, on_machine, logged_by)


# Images, certificates and etcd.

_OWN_CERTIFICATES = (
    r"^(?!.*(Unable to authenticate the request|TLS handshake error from|call(ing)? webhook)).*"
)
"""Excludes the messages that an API server logs about the certificates of its clients and of webhooks."""

_DAMAGED_BOLT = (
    r"freepages: failed|invalid freelist page|assertion failed: [Pp]age |panic: (invalid page type|page \d+ "
    r'already freed)|(error="|"error":")(invalid database|checksum error)|\[signal SIGBUS'
)
"""The messages of bbolt, the database of etcd and containerd. A truncated file ends in a bus error."""
DAMAGED_ETCD = frozenset({"etcd-corrupt", "etcd-database"})
REPLACE_MEMBER = (
    "run `kubeboot up`, or the machine's join command with a new token: while the other members have a "
    "quorum, either one sets this member's data aside and replaces it"
)
_RESTORE_OR_REPLACE = (
    "if this is the only member, run `sudo kubeboot etcd snapshot restore latest`; otherwise, "
    f"{REPLACE_MEMBER}"
)

CLUSTER = (
    cause(
        "image-limit",
        r"toomanyrequests|429 Too Many Requests",
        "the registry's rate limit for this address is exceeded",
        "use --bundle or a mirror (artifacts.mirrors), or set credentials in registries",
    ),
    cause(
        "image-http",
        r"server gave HTTP response to HTTPS client",
        "the registry serves plain HTTP, not HTTPS",
        'registries: [{host: "HOST:PORT", server: "http://HOST:PORT"}], or enable TLS on the registry',
    ),
    cause(
        "sandbox-image",
        r"failed to get sandbox image|sandbox image .* not found",
        "the pause image is missing",
        "run the same command again: it imports and pins the image",
    ),
    cause(
        "proxy",
        r"proxyconnect tcp|Proxy Authentication Required",
        "an HTTP proxy refused a request or cannot be reached",
        "set containerd.httpsProxy and noProxy in the configuration, or remove the proxy: "
        "systemctl show containerd -p Environment",
    ),
    cause(
        "resolv-conf",
        r"could not open resolv conf|no nameservers found",
        "the resolv.conf for pods is missing or lists no name server, for example because systemd-resolved "
        "is stopped",
        "run the same init or join again: it uses the machine's current name servers",
    ),
    cause(
        "lookup",
        r"lookup \S+?( on \S+)?: (no such host|i/o timeout|server misbehaving)|"
        r"Temporary failure in name resolution",
        "a host name cannot be resolved",
        "check the name servers in /etc/resolv.conf: getent hosts NAME",
    ),
    cause(
        "image",
        r"ErrImagePull|ImagePullBackOff|ErrImageNeverPull|failed to (pull|resolve reference|"
        r"do request)|manifest unknown|back-off pulling image",
        "an image is neither on the machine nor available from its registry",
        "use --bundle, or set mirrors in artifacts.mirrors and registries; to list images: "
        f"{containerd.CTR} images ls",
        cause_checks.lacks_image,
    ),
    cause(
        "early",
        r"is not yet valid: current time \S+ is before",
        "a certificate on this machine is not valid yet, because it was issued while a clock was ahead",
        "on a control plane: sudo kubeboot certs renew; on a worker: run the same join again",
        cause_checks.has_early_certificate,
    ),
    cause(
        "clock",
        r"is not yet valid: current time \S+ is before|high clock drift.*\"\d+[mh]|"
        r"clock difference against peer.*\[\d+[mh]",
        "the clock of this machine or of another one is wrong",
        "compare `date` on all machines; timedatectl set-ntp true, then wait until `timedatectl` shows that "
        "the clock is synchronized",
    ),
    cause(
        "bootstrap",
        r"unable to load bootstrap kubeconfig|existing bootstrap client certificate .* is expired",
        "the kubelet's client certificate has expired or is missing",
        "run the same init or join again: it creates a new certificate",
    ),
    cause(
        "expired",
        rf"{_OWN_CERTIFICATES}(certificate has expired or is not yet valid: current time \S+ is after|"
        r"x509: certificate has expired|tls: expired certificate)",
        "a certificate has expired, or a clock is ahead",
        "compare `date` on all machines, then run init or join again: it renews expired certificates",
    ),
    cause(
        "authority",
        rf"{_OWN_CERTIFICATES}(x509: certificate signed by unknown authority|certificate is not trusted|"
        r"tls: (bad certificate|unknown certificate authority))",
        "a certificate is signed by a different CA than the one used to verify it",
        "run `sha256sum /etc/kubernetes/pki/ca.crt` on all control planes: the sums must be equal",
    ),
    cause(
        "names",
        rf"{_OWN_CERTIFICATES}(x509: certificate is valid for .*, not|doesn't contain any IP SANs)",
        "a certificate is not valid for the name or address that the client connects to",
        "add the name with --apiserver-cert-extra-sans, then run init again",
    ),
    cause(
        "missing-file",
        r"(open|stat|read) /etc/kubernetes/\S+: no such file|failed to find plugin \S+ in path|"
        r"(failed|unable) to locate executable .*no such file",
        "a file of the cluster is missing",
        "run the same init or join again: it restores missing files",
        cause_checks.lacks_file,
    ),
    cause(
        "permission",
        r"(open|mkdir|stat|unlinkat) /\S+: permission denied|"
        r"cannot open configuration file/directory \S+ : permission denied",
        "a process is denied access to a file by the file's mode or owner, or by SELinux or AppArmor",
        "run the same init or join again: it restores file modes; journalctl -k | grep -iE 'denied|apparmor'",
    ),
    cause(
        "etcd-lost",
        r"member \S+ has already been bootstrapped",
        "this machine's etcd data is missing, but the etcd cluster still lists the machine as a member",
        REPLACE_MEMBER,
    ),
    cause(
        "etcd-cluster",
        r"cluster ID mismatch|ignored \(cluster ID",
        "/var/lib/etcd holds the data of another etcd cluster",
        "run `kubeboot up`, which compares the data of all members, and says how to keep each cluster",
    ),
    cause(
        "etcd-removed",
        r"the member has been permanently removed from the cluster|member has been removed",
        "this machine was removed from the etcd cluster, but its data still exists",
        "run `sudo kubeboot etcd set-aside` on this machine, which keeps the data, and then join again",
    ),
    cause(
        "etcd-behind",
        r"tocommit(\(\d+\))? is out of range",
        "etcd's data is older than what this member has already acknowledged, as after a rolled-back disk",
        REPLACE_MEMBER,
        logged_by="etcd",
    ),
    cause(
        "etcd-space",
        r"mvcc: database space exceeded|alarm\W{0,3}NOSPACE",
        "etcd's database has reached its quota, so etcd rejects writes",
        "sudo kubeboot doctor: it prints the commands that compact and defragment etcd and clear its alarm",
    ),
    cause(
        "etcd-members",
        r"etcdserver: unhealthy cluster|not enough started members",
        "etcd does not accept a new member while another member is down",
        "find that member with kubeboot etcd status, and start it; if it is gone: kubeboot node remove NAME",
    ),
    cause(
        "etcd-learner",
        r"too many learner members|can only promote a learner member",
        "the new etcd member has not caught up yet, or another machine is joining",
        "wait and join again; kubeboot etcd status shows learners that an interrupted join has left",
    ),
    cause(
        "etcd-slow",
        r"slow fdatasync.*\"took\":\"(?!1\.|\d+ms)",
        "the disk is too slow for etcd",
        "run kubeboot preflight to measure the disk (finding EtcdDisk)",
        cause_checks.is_disk_slow,
    ),
    cause(
        "etcd-corrupt",
        r"(wal|walpb|snap): crc mismatch|wal: max entry size limit|failed to recover v3 backend|"
        r"freepages: failed|invalid freelist page|found data inconsistency with peers|"
        r"etcdserver: corrupt cluster",
        "etcd's data is damaged",
        _RESTORE_OR_REPLACE,
    ),
    cause(
        "etcd-database",
        rf"{_DAMAGED_BOLT}|failed to unmarshal mvccpb\.KeyValue",
        "etcd's data is damaged",
        _RESTORE_OR_REPLACE,
        logged_by="etcd",
    ),
    cause(
        "etcd-leader",
        r"etcdserver: no leader",
        "etcd has no leader, because a majority of its members do not respond",
        "run kubeboot doctor on each control plane; TCP 2379 and 2380 must be open between them",
    ),
)


# A machine: kernel, disks, containerd, kubelet.

_EXEC = r"Failed at step EXEC spawning \S+|fork/exec \S+|\bexec \S+"
RERUN = "run the same init, join or up again"
_EMPTY_CONTAINERD = f"{containerd.set_aside_hint()}, and then {RERUN}: it imports the cluster's images"
_RESTART_APPARMOR = "systemctl restart apparmor containerd"
_RESTORE_LABELS = "restorecon -R /var/lib/etcd /etc/kubernetes"

MACHINE = (
    cause(
        "containerd-database",
        _DAMAGED_BOLT,
        "containerd's database is damaged",
        _EMPTY_CONTAINERD,
        logged_by="containerd",
    ),
    cause(
        "containerd-files",
        r"failed to stat parent|failed to open database file|expected at \S+: blob not found|"
        r"(missing parent \S+ bucket|parent snapshot \S+ does not exist|snapshot does not exist): not found|"
        r"io\.containerd\.snapshotter\.v1\.\S+: (no such file|file exists)|"
        r"exec: \W*/pause\W*: stat /pause: no such file",
        "files of containerd's data are missing or damaged, so it cannot create containers",
        _EMPTY_CONTAINERD,
        cause_checks.has_containerd,
        logged_by="kubelet",
    ),
    cause(
        "kubelet-checkpoint",
        r"could not restore state from checkpoint: .*checkpoint file",
        "a checkpoint file of the kubelet is damaged, or does not fit its settings",
        "drain this Node, delete the file that `journalctl -u kubelet` names, then systemctl restart kubelet",
        logged_by="kubelet",
    ),
    cause(
        "kubelet-claims",
        r"please drain node and remove DRA state file",
        "the kubelet's checkpoint of resource claims cannot be read",
        "drain this Node, delete /var/lib/kubelet/dra_manager_state, then systemctl restart kubelet",
        logged_by="kubelet",
    ),
    cause(
        "swap",
        r"running with swap on is not supported",
        "swap is enabled",
        "swapoff -a, remove swap from /etc/fstab, then systemctl restart kubelet",
        cause_checks.has_swap,
    ),
    cause(
        "cgroup-v1",
        r"configured to not run on a host using cgroup v1|cgroup v1.*(not supported|failCgroupV1)",
        "the kubelet does not start on cgroup v1",
        "boot with systemd.unified_cgroup_hierarchy=1, or run the same command again: it sets "
        "failCgroupV1: false",
    ),
    cause(
        "kubelet-settings",
        r"failed to validate kubelet configuration|failed to load kubelet config file.*failed to decode",
        "the kubelet's configuration is not valid",
        "correct the field that the log mentions, in the `kubelet` section of the configuration",
    ),
    cause(
        "cgroup-driver",
        r"expected cgroupsPath to be of format|cgroup driver.*(different|mismatch|misconfig)",
        "containerd and the kubelet use different cgroup drivers",
        "run the same command again: it sets SystemdCgroup = true and restarts containerd",
        cause_checks.has_containerd,
    ),
    cause(
        "cgroup-controller",
        r"failed to find (subsystem|cgroup controller)|missing (required )?cgroups?[: ]",
        "a cgroup controller is disabled in the kernel",
        "boot with cgroup_enable=memory (on a Raspberry Pi: in /boot/firmware/cmdline.txt), then check "
        "/sys/fs/cgroup/cgroup.controllers",
    ),
    cause(
        "containerd-down",
        r"containerd\.sock: connect: (no such file or directory|connection refused)|"
        r"from runtime service failed.*code = Unavailable",
        "containerd is not running",
        "journalctl -u containerd; systemctl restart containerd",
        cause_checks.is_containerd_down,
    ),
    cause(
        "cri",
        r"unknown service runtime\.v1\.RuntimeService|validate CRI v1 runtime API|"
        r"failed to load plugin.*\b(cri\.v1|grpc\.v1\.cri)\b",
        "containerd's CRI plugin is disabled or misconfigured",
        f"remove cri from disabled_plugins in {containerd.CONFIG_DIR}/*.toml, then systemctl restart "
        "containerd",
        cause_checks.has_containerd,
    ),
    cause(
        "manifest",
        r"Could not process manifest file|couldn't parse as pod",
        "a file in /etc/kubernetes/manifests is not a valid pod manifest: it was edited or created manually",
        "run the same command again: it restores the file (add --dry-run -v to see the difference first)",
    ),
    cause(
        "inotify",
        r"too many open files|inotify_init|inotify watch(es)? limit|inotify\S*add_watch\b.*no space left",
        "the limit on open files or inotify instances is reached",
        "sysctl -w fs.inotify.max_user_instances=8192 fs.inotify.max_user_watches=1048576; also set both in "
        "/etc/sysctl.d/zz-local.conf",
    ),
    cause(
        "haproxy",
        r"\[ALERT\].*(parsing \[|error\(s\) found in configuration)",
        "the haproxy configuration is not valid: it was edited manually",
        "run the same command again: it restores the file (add --dry-run -v to see the difference first)",
    ),
    cause(
        "etcd-disk",
        r"(/var/lib/etcd|\.wal|\bwal:).*no space left on device|"
        r"no space left on device.*(/var/lib/etcd|\.wal)",
        "the disk that holds etcd's data is full, so etcd has stopped",
        "free disk space: df -h /var/lib/etcd; etcd then restarts automatically",
        cause_checks.is_disk_full,
    ),
    cause(
        "space",
        r"no space left on device|ENOSPC",
        "a disk is full",
        "free disk space: df -h; du -xh /var/lib | sort -h | tail",
        cause_checks.is_disk_full,
    ),
    cause(
        "read-only",
        r"read-only file system",
        "a file system that must be writable is mounted read-only",
        "findmnt -O ro; mount -o remount,rw POINT; also correct /etc/fstab, or see dmesg for a disk error",
    ),
    cause(
        "files",
        r"cannot raise FD limit|setrlimit.*nofile",
        "a process needs more open files than its limit allows",
        "check the limit: systemctl show containerd -p LimitNOFILE; in a container: --ulimit nofile=1048576",
    ),
    cause(
        "kmsg",
        r"open /dev/kmsg: ",
        "/dev/kmsg is missing or not readable, and the kubelet does not start without it",
        "give this container /dev/kmsg (LXC: lxc.mount.entry = /dev/kmsg dev/kmsg none bind,create=file)",
    ),
    cause(
        "pids",
        r"failed to create new OS thread|pthread_create failed|"
        r"fork/exec .*: resource temporarily unavailable",
        "the limit on processes and threads is reached",
        "check `sysctl kernel.pid_max kernel.threads-max` and, in a container, the container's own limit",
    ),
    cause(
        "disk-pressure",
        r"(?<!No)disk-?pressure|evicting pod|eviction manager: must evict|EvictionThresholdMet",
        "the disk is so full that the kubelet evicts pods",
        f"free disk space in /var/lib/kubelet and {containerd.DATA_DIR}: df -h",
        cause_checks.has_disk_pressure,
    ),
    cause(
        "memory",
        r"killed by the OOM killer|OOMKilled|cannot allocate memory|"
        r"System OOM encountered, victim process: (etcd|kube|containerd|haproxy|coredns|flanneld)",
        "the machine ran out of memory, and the kernel killed a process",
        "dmesg | grep -i oom; give the machine more memory",
    ),
    cause(
        "fapolicyd",
        rf"({_EXEC}): (operation not permitted|permission denied)",
        "fapolicyd blocks a program, because it was not installed by a package",
        "fapolicyd-cli --file add /usr/local/bin/; fapolicyd-cli --file add /opt/cni/bin/; "
        "fapolicyd-cli --update",
        cause_checks.is_fapolicyd_active,
    ),
    cause(
        "exec",
        rf"({_EXEC}): permission denied",
        "a binary is on a file system mounted noexec",
        "findmnt -O noexec; mount -o remount,exec POINT; also remove noexec from its line in /etc/fstab",
        cause_checks.is_noexec,
    ),
    cause(
        "damaged-program",
        r"exec format error|accessing a corrupted shared library|error while loading shared libraries.*"
        r"(file too short|invalid ELF header|cannot read file data)",
        "a program or a library is damaged, for example by a power loss soon after its installation",
        "run the same init or join again: it reinstalls the binary or unpacks the image again",
        cause_checks.has_damaged_program,
    ),
    cause(
        "exec-format",
        r"exec format error",
        "a binary was built for another architecture",
        "use the bundle for this machine's architecture: uname -m",
    ),
    cause(
        "overlay",
        r"failed to (mount|create snapshot).*(overlay|invalid argument)|overlayfs: .*(not supported|"
        r"upper fs)",
        f"the file system of {containerd.DATA_DIR} does not support overlayfs",
        f"mount ext4 or xfs (ftype=1) at {containerd.DATA_DIR}: findmnt -T {containerd.DATA_DIR}",
    ),
    cause(
        "apparmor",
        r"apparmor failed to apply profile|AppArmor enabled on system but .*cannot|apparmor is not supported",
        "AppArmor is enabled in the kernel, but its tools are missing or the profile is not loaded",
        f"install the package that has apparmor_parser; {_RESTART_APPARMOR}",
        on_machine=lambda facts: (
            f"{distributions.install_hint(facts, 'apparmor_parser')}; {_RESTART_APPARMOR}"
        ),
    ),
    cause(
        "runc-signal",
        r"unable to signal init: permission denied",
        "runc is not allowed to stop a container, usually because of an old containerd's AppArmor profile",
        "check `journalctl -k | grep DENIED`; then update containerd and reboot the machine",
    ),
    cause(
        "runc",
        r"runc did not terminate successfully|OCI runtime create failed",
        "runc could not start a container",
        "journalctl -u containerd; runc --version (1.1 or newer)",
    ),
    cause(
        "selinux",
        r"avc:\s+denied|SELinux.*denied",
        "SELinux denied access to a file or a device",
        f"install {distributions.CONTAINER_POLICY}; {_RESTORE_LABELS}",
        on_machine=lambda facts: (
            f"{distributions.install_hint(facts, distributions.CONTAINER_POLICY)}; {_RESTORE_LABELS}"
        ),
    ),
    cause(
        "address",
        r"bind: cannot assign requested address|cannot bind socket \(Cannot assign requested address|"
        r"not found in the host's network interfaces|could not find valid interface|"
        r"failed to find interface to use",
        "no interface of this machine has the configured address",
        "set --apiserver-advertise-address to an address that `ip address` lists",
    ),
    cause(
        "family",
        r"address family not supported",
        "IPv6 is disabled in the kernel, but a component must listen on it",
        "boot without ipv6.disable=1, or use IPv4 ranges only",
    ),
    cause(
        "port",
        r"bind: address already in use|listen tcp.*address already in use|"
        r"cannot bind socket \(Address already in use",
        "another process uses a port that the cluster needs",
        "find the process with kubeboot preflight or ss -ltnp, and stop it",
        cause_checks.is_port_in_use,
    ),
    cause(
        "module",
        r"modprobe: FATAL: Module|could not load module|br_netfilter.*no such file",
        "a kernel module is missing",
        "install the running kernel's modules, or reboot into the installed kernel",
        cause_checks.lacks_module,
        on_machine=lambda facts: f"{distributions.modules_hint(facts)}; after a kernel update, reboot",
    ),
    cause(
        "address-bits",
        r"MmapAligned\(\) failed",
        "Envoy's memory allocator needs a kernel with 48-bit virtual addresses, but this kernel has fewer "
        "bits, as on Raspberry Pi OS",
        "boot a kernel that was built with CONFIG_ARM64_VA_BITS_48, such as Debian's or Ubuntu's",
        cause_checks.is_arm64,
    ),
    cause(
        "nft-crash",
        r"(nft: |nftables sync failed.*)signal: segmentation fault",
        "the nft in kube-proxy's image crashes on a set that a newer nft (1.1.3 or later) has created",
        "upgrade to Kubernetes 1.36.5, 1.37.1 or later, whose images have a corrected nft; until then, "
        "remove the named sets of the machine's firewall: nft list sets",
    ),
    cause(
        "flags",
        r"^(?!.*lenient decoding).*(unknown flag: |failed to parse kubelet flag|strict decoding error|"
        r"unrecognized feature gate|invalid argument .* for .*--)",
        "a component does not recognize a flag, a field or a feature gate in this version",
        "remove it from extraArgs, featureGates or patches in the configuration",
    ),
    cause(
        "runtime-hangs",
        r"pleg was last seen active|"
        r"from runtime service failed.*(DeadlineExceeded|context deadline exceeded)",
        "containerd does not respond in time",
        "uptime; iostat; journalctl -u containerd; systemctl restart containerd (containers keep running)",
        cause_checks.has_containerd,
    ),
)


# A node in its cluster: RBAC, admission, the pod network, connections.

_LIST_WEBHOOKS = (
    "kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations "
    "-o custom-columns=KIND:.kind,NAME:.metadata.name,WEBHOOKS:.webhooks[*].name"
)

NODES = (
    cause(
        "forbidden",
        r"node \S+ is not allowed|"
        r"User \S*system:serviceaccount:\S+ cannot (get|list|watch|create|patch) resource",
        "the API server denies a request of a component: its RBAC role is missing or was changed",
        "run the same init again on a control plane: it restores the RBAC roles",
    ),
    cause(
        "signing",
        r"invalid bearer token.*cryptographic primitive",
        "a ServiceAccount token is signed with a key that this API server does not have",
        "run `sha256sum /etc/kubernetes/pki/sa.*` on all control planes: the sums must be equal; kubeboot "
        "doctor checks it too",
    ),
    cause(
        "webhook-certificate",
        r"^(?!.*failing open).*call(ing)? webhook.*x509: ",
        "the API server cannot verify the serving certificate of an admission webhook",
        f"check that certificate, and the caBundle in the webhook's configuration: {_LIST_WEBHOOKS}",
    ),
    cause(
        "webhook",
        r"^(?!.*(failing open|x509: )).*(failed calling webhook|failed to call webhook)",
        "a required admission webhook does not respond to the API server",
        f"start the webhook's service, or delete its configuration: {_LIST_WEBHOOKS}",
    ),
    cause(
        "webhook-denied",
        r"admission webhook \S+ denied the request",
        "an admission webhook rejects pods that the cluster needs",
        f"exempt kube-system and kube-flannel from the webhook, or delete the webhook: {_LIST_WEBHOOKS}",
    ),
    cause(
        "quota",
        r"forbidden: (exceeded|failed) quota|insufficient quota to match",
        "a ResourceQuota prevents further pods from being created",
        "raise or delete the quota: kubectl get resourcequotas -A",
    ),
    cause(
        "pod-security",
        r"forbidden: violates PodSecurity",
        "the namespace's Pod Security level rejects pods that the cluster needs",
        "kubectl label namespace NAMESPACE pod-security.kubernetes.io/enforce-",
    ),
    cause(
        "unauthorized",
        r"register node.*Unauthorized|error.*Unauthorized|server has asked for the client to provide",
        "the API server rejects this machine's certificate or token",
        "kubeboot token create --print-join-command on a control plane; join again with the printed command",
    ),
    cause(
        "leader-election",
        r"leaderelection lost",
        "kube-controller-manager or kube-scheduler exited, because the API server did not renew its leader "
        "Lease in time",
        "check the load of the control plane node (uptime) and its API server and etcd (kubeboot doctor)",
    ),
    cause(
        "cilium-kernel",
        r"requirements failed: Require support for",
        "the kernel lacks a feature that Cilium needs, which the log line names",
        "install a kernel that has it, and reboot the machine",
    ),
    cause(
        "cilium-settings",
        r"invalid daemon configuration: ",
        "Cilium's agent rejects its settings",
        "correct addons.cilium.values, and run `kubeboot up`; after a hand-over, use the other tool",
    ),
    cause(
        "cilium-device",
        r"unable to determine direct routing device",
        "none of the interfaces that Cilium may use has the Node's address",
        "include that interface in addons.cilium.values.devices, or remove that value; run `kubeboot up`",
    ),
    cause(
        "cilium-api",
        r"Unable to contact k8s api-server",
        "Cilium cannot reach the API through this machine's haproxy",
        "run `sudo kubeboot doctor` on the pod's machine, and follow its fix for the API",
    ),
    cause(
        "cilium-operator",
        r"Still waiting for Cilium Operator to register CRDs",
        "Cilium's agent waits for its operator",
        "kubectl -n kube-system describe pods -l io.cilium/app=operator",
    ),
    cause(
        "cilium-agent",
        r"unable to connect to Cilium agent",
        "Cilium's agent does not run on the pod's Node",
        "kubectl -n kube-system describe pods -l k8s-app=cilium",
        cause_checks.lacks_cilium_agent,
    ),
    cause(
        "cni-subnet",
        r"open /run/flannel/subnet\.env: no such file",
        "flannel has no subnet for this node yet",
        "kubectl -n kube-flannel logs ds/kube-flannel-ds",
        cause_checks.lacks_subnet,
    ),
    cause(
        "cni",
        r"cni plugin not initialized|no networks found in /etc/cni/net\.d|NetworkPluginNotReady",
        "the pod network of this node is not configured yet",
        "check that the pod network's pods run (kubectl get pods -A -o wide), or install a pod network",
        cause_checks.lacks_cni_config,
    ),
    cause(
        "cni-bridge",
        r"\"?cni0\"? already has an IP address different from",
        "the interface cni0 was left by another cluster",
        "ip link delete cni0",
    ),
    cause(
        "cidr",
        r"CIDRNotAvailable|no remaining CIDRs",
        "the pod subnet has no free range for another node",
        "remove Nodes whose machines no longer exist: kubectl delete node NAME",
    ),
    cause(
        "vxlan",
        r"failed to (create|ensure) vxlan|operation not supported.*vxlan|network is down.*flannel"
        r"|setting up vxlan device: ",
        "the VXLAN interface cannot be created",
        "modprobe vxlan; UDP port 8472 must be free: ss -lunp",
    ),
    cause(
        "wireguard",
        r"could not create wireguard interface|failed to set interface flannel-wg\S* to UP",
        "the WireGuard interface cannot be created",
        "modprobe wireguard; UDP ports 51820 and 51821 must be free: ss -lunp",
    ),
    cause(
        "wireguard-key",
        r"could not parse private key from file: wgtypes",
        "flannel's WireGuard key is damaged",
        "remove it, and flannel generates another: rm /var/lib/kubeboot-wireguard/key",
    ),
    cause(
        "cilium-start",
        r'level=fatal msg="unable to run agent: ',
        "Cilium's agent exits while it starts, with the error in the log line",
        "if it names a setting, correct addons.cilium.values, and run `kubeboot up`; otherwise, see "
        "`kubectl -n kube-system logs --previous POD`",
    ),
    cause(
        "loop",
        r"Loop \(\S+ -> \S+\) detected",
        "CoreDNS is in a loop: its name server is a loopback address, or sends queries back to it",
        "run `sudo kubeboot doctor` on the pod's machine, and follow its fix for DNSLoop; without that "
        "finding, set dns.upstream to a name server that does not forward to the cluster",
    ),
    cause(
        "kubelet-silent",
        r"Kubelet stopped posting node status|NodeStatusUnknown",
        "the kubelet of this machine is not running",
        "systemctl status kubelet; journalctl -u kubelet -n 50",
        cause_checks.is_kubelet_down,
    ),
    cause(
        "no-route",
        r"dial tcp \S+:(6443|8443|2379|2380): connect: (no route to host|network is unreachable)",
        "a machine cannot be reached, or a firewall rejects the connection",
        "ip route get ADDRESS; kubeboot preflight lists active firewalls",
    ),
    cause(
        "no-node",
        r"\d+/\d+ nodes are available: ",
        "a pod cannot be scheduled on any Node",
        "free the resources that the pod needs, remove a taint, or join another machine; see kubectl "
        "describe nodes",
    ),
)


CAUSES: tuple[Cause, ...] = (*MACHINE, *CLUSTER, *NODES)
"""Specific causes come first, because only the first cause that matches a line is used."""
EFFECTS = frozenset({
    "cni", "cni-subnet", "containerd-down", "etcd-leader", "etcd-members", "etcd-space", "kubelet-silent",
    "leader-election", "loop", "no-route", "runc",
})  # fmt: skip
"""The causes that have a cause of their own, which `doctor`'s checks may find."""


def of_webhook(message: str) -> Cause:
    """Return the cause of a failed call of a webhook."""
    return next(
        each for each in NODES if each.id == ("webhook-certificate" if "x509: " in message else "webhook")
    )
