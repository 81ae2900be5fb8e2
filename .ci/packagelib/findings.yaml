# The meanings in docs/findings.md; findings.py reads the names and levels from the source.
# A module belongs to the section with the longest matching path in `sources`, relative to kubeboot/.
- title: Preflight
  text: >-
    `preflight`, `up`, `init`, `join` and `restore` run [these checks](node.md#preflight) on each machine. `doctor` and `adopt`
    run those that apply to a machine that has joined, and `addon enable` checks the addon's addresses and ports.
  sources: [preflight/, operations/addons/, cluster/setup/readable_passwords.py]
  tables:
    Machine:
      IsPrivilegedUser: The command does not run as root.
      Systemd: Process 1 is not systemd.
      Architecture: The machine is neither amd64 nor arm64.
      NumCPU: The machine has fewer CPUs than [its role needs](node.md#requirements).
      Mem: The machine has less memory than its role needs.
      MachineID: The file `/etc/machine-id` is empty or invalid.
      Hostname: The Node would be called `localhost`, or have a name of only digits.
      HostnameLength: The Node's name has more than 63 characters.
      Localhost: The file `/etc/hosts` lacks `localhost`, or maps it to an address other than 127.0.0.1 and ::1.
      HostsEntry: The file `/etc/hosts` maps the machine's name to an address that the machine does not have.
      Clock: The clock shows an impossible date, precedes the CA's validity, or disagrees with all other control planes.
      TimeSync: No service synchronizes the clock.
      RebootRequired: Installed updates require a reboot.
      ShutdownDelay: logind allows less time for a shutdown than the kubelet needs to terminate pods gracefully.
      SELinux: SELinux is enforcing, and its policy for containers is not installed.
      Fapolicyd: fapolicyd would block the programs that kubeboot installs.
      AppArmor: AppArmor is enabled without `apparmor_parser`, so containers run unconfined.
      AppArmorCurl: AppArmor keeps curl from reaching the runtime, saving downloads or uploading snapshots.
      Unchecked-…: This check could not run, usually for lack of root or SSH access, or because an external etcd does not respond. It is an error if it leaves open whether a new machine's ports are free, whether another installer uses the machine, or whether an external etcd holds another cluster.
    Tools and kernel:
      FileExisting-…: This [required program](node.md#packages) is not on the PATH.
      Package-…: A pool lists this package, which is not installed.
      PoolService-…: A pool lists this unit, which does not exist or is masked.
      OpenSSL: The machine lacks `openssl`, which renews certificates. This is an error on a control plane.
      KernelVersion: The kernel is older than 5.13, which kube-proxy's nftables mode needs, or than 5.10, which Cilium needs.
      KernelFeatures: The kernel was built without an option or a file system that Cilium needs.
      KernelModule-…: This module is neither loaded nor installed.
      KernelModules: The running kernel's directory of modules is missing, usually after an update.
      ModuleDisabled-…: modprobe's settings or the kernel command line disable this module. It is a warning while the module is loaded.
      ModulesDisabled: The sysctl `kernel.modules_disabled` prevents loading a required module.
      NetworkPolicies: The kernel lacks the module that enforces NetworkPolicies. A new machine is refused, and for a member `up` fails last.
      CgroupV1: The machine uses cgroup v1, which works but is deprecated.
      CgroupController-…: This cgroup controller is disabled, so the kubelet cannot start.
      Seccomp: The kernel does not support seccomp.
      Kmsg: The device `/dev/kmsg`, which the kubelet needs, does not exist.
      PoolSysctl-…: A pool lists this sysctl, which the kernel lacks or does not let kubeboot change.
      SysctlReadOnly: A required sysctl cannot be set, because `/proc/sys` is read-only.
      SysctlOverridden-…: Another file overrides kubeboot's or a pool's value of this sysctl at boot.
      KernelLimit-…: This limit on processes, files or namespaces is too low.
      InotifyLimit: The limit on inotify instances is below 512, and cannot be raised.
      PidsLimit: The machine is a container that allows fewer than 2,000 processes.
      OpenFiles: Services can open fewer than 16,384 files.
      LocalPortRange: Outgoing connections can take NodePorts or the cluster's own ports.
    Swap, disks and mounts:
      Swap: Swap is on, and the kubelet's settings do not allow it.
      SwapReturns-…: This file, unit or zram device enables swap at the next boot.
      DiskSpace-…: This directory's file system cannot hold the cluster, or has little room beyond that. It does not stop `up`, `init` or `join` on a machine that has joined.
      DiskPressure-…: This directory's disk is so full that the kubelet evicts pods.
      Inodes: A file system that the cluster uses has few free inodes.
      EtcdDisk: A synced write to etcd's disk takes over 10 ms. Over 100 ms is an error, but only a warning on a machine that has joined.
      Filesystem-…: containerd's directory does not support overlayfs, or etcd's is not on a local, persistent disk.
      NoExec-…: This directory for programs is mounted `noexec`, or will be at the next boot.
      ReadOnly-…: This directory, which kubeboot writes to, is mounted read-only.
      MountPropagation: The root file system is not a shared mount, so containers cannot share their mounts.
      NotADirectory-…: This path must be a directory, but is a file or a dangling link.
      Symlink-…: The kubelet's or containerd's directory is a symbolic link instead of a mount.
    Your settings:
      ConfiguredPath-…: This [configured path](node.md#paths-in-the-configuration) is missing, has the wrong type, or is not mounted into its container.
      FileSource: A file of the machine's [pools](pools.md) does not exist, and this run lacks its content.
      ContainerdDropIn: The machine's runtime would not read a pool's file in `conf.d`, or no pod would start with it.
      SnapshotCredentials: The file with the S3 credentials for etcd snapshots does not exist.
      ListenAddress: A flag in `extraArgs` makes a component listen on an address that this machine lacks.
      EditedManifest: A static pod's manifest has a manual edit, which `up` and `init` overwrite.
      KubeletExtraArgs: The variable `KUBELET_EXTRA_ARGS` adds flags on a new machine, or is set in a file that another overrides.
      KubeletFile: One of your own configuration files of the kubelet is malformed, so it cannot start again.
      KubeletOverride-…: Your own kubelet settings contradict the cluster's value for this flag. A wrong name or address is an error.
      KubeletPools: The kubelet settings of this machine's pools contradict each other, or those of the cluster.
      ServingCertificates: The kubelets use self-signed certificates, which their clients cannot verify.
      CloudProvider: The kubelet waits for a cloud controller manager, and no addon provides one.
      AuthorityKey: The first certificate in your `ca.crt` does not match `ca.key`.
      AuthorityIssuer: Your `ca.crt` has an intermediate CA without its issuer's certificate.
      OIDCIssuer: A control plane cannot reach or verify an OIDC issuer, so logins may fail.
      OIDCFlags: The API server has `oidc-*` flags, which lack the protections of the field `oidc`.
      ReadablePassword: A variable in `extraEnvs` or a patch seems to contain a password, which viewers and workers could read.
    Addresses and ranges:
      Port-…: Something else uses this port, which a component or the gateway needs.
      NodeAddress: No interface has the Node's address.
      NodeAddressScope: The Node's address is a loopback, link-local, multicast or unspecified address.
      NodeAddressNAT: The Node's address looks like a hypervisor's NAT address, and the machine has another.
      NodeAddressLost: The Node's private address is gone, so its traffic would move to a public one.
      NodeAddressFamily: A control plane's address and the first service subnet have different IP families.
      NodeIPv6Address: The cluster is dual-stack, but the Node's interface lacks its IPv6 address.
      IPv6Disabled: The cluster uses IPv6, which is disabled in the kernel.
      LoopbackDown: The loopback interface is down, or has no IPv4 address.
      LinkDown: The interface with the Node's address is down.
      MTU: The Node's interface has an MTU below 1280.
      PodMTU: The pods' packets and the tunnel's headers do not fit the MTU of the Node's interface.
      CIDROverlap: The pod or service subnet overlaps with the network of an interface.
      RouteOverlap: The pod or service subnet overlaps with a route.
      ResolverOverlap: A name server's address is in the pod or service subnet.
      PeerOverlap: A control plane's address is in the pod or service subnet.
      CIDRCapacity: The pod subnet leaves little room for more Nodes. It is an error if the planned Nodes do not fit, or, without `--single`, if no worker does.
      CIDRFull: The pod subnet has no range left for this Node, counting the others that the same run adds.
      MetalLBPool: MetalLB's pool contains the virtual IP, or an address of a machine or of etcd.
    Proxies, firewalls and DNS:
      ProxyBypass: The command's environment has a proxy, and `NO_PROXY` lacks the cluster's subnets or endpoint.
      ProxyEnvironment: Login shells get a proxy without `NO_PROXY`, so kubectl would use it.
      ProxyDefault: systemd gives all services a proxy without `NO_PROXY`.
      ProxyUnit: containerd or the kubelet would send requests for the cluster to a proxy.
      ProxyRuntime: The machine uses a proxy, but its container runtime has neither a proxy nor a mirror.
      Firewall-…: This firewall is active or enabled, and may [block the cluster's traffic](node.md#firewalls).
      Firewall-policy: An nftables chain drops packets by default.
      Firewall-rules: An nftables rule drops packets that the cluster may need.
      PublicPorts: An interface has a public address, and the internal ports are not restricted. NAT is not detected.
      IptablesMixed: iptables rules exist both in the legacy tables and in nftables.
      NftCrash: The machine's `nft` crashes when it lists the rules, so kubeboot cannot maintain its own.
      NetworkManager: NetworkManager does not ignore the pod network's links.
      Networkd: systemd-networkd would manage the pod network's links, and remove their routes.
      Dhcpcd: dhcpcd would add addresses and routes to the pod network's links.
      Resolver: Pods can reach none of the machine's name servers.
      ResolverEmpty: The machine has no name server.
      ResolverInvalid: A name server in `/etc/resolv.conf` is not an IP address.
      ResolverLimit: The machine has more than the three name servers that pods get.
      SearchWildcard: Every name below a search domain exists, which misdirects the pods that get this domain.
      SearchDomains: The machine has more or longer search domains than pods can have.
    Container runtime:
      Newer-…: The installed containerd or runc has a newer minor version than the one that kubeboot puts in its place.
      Old-…: The installed containerd or runc is too old. kubeboot installs its own, which may affect other software.
      ContainerdConfig: containerd's configuration is not valid TOML.
      ContainerdRegistries: The field `registries` has no effect, because your containerd configuration does not refer to its files.
      CRIDisabled: containerd's configuration disables a plugin that the kubelet needs.
      CgroupDriver: The runtime uses the cgroupfs driver instead of systemd, or does not report its driver.
      CRI: The [external runtime](software.md#other-container-runtimes) does not respond on its socket.
      CRIVersion: The external runtime does not offer version v1 of the CRI.
      SandboxImage: The external runtime lacks its sandbox image, which is not the cluster's.
      RuntimeImages: Offline images cannot be loaded into this external runtime, so it must pull them.
      RuntimeDualStack: cri-dockerd reports one address per pod, but the cluster is dual-stack.
      RuntimeSettings: The fields `registries` and `containerd` have no effect on an external runtime.
    Other clusters and their leftovers:
      ForeignCluster: The machine belongs to a cluster that kubeadm or a similar tool has created. See [adoption](adopt.md).
      Service-…: This service of another cluster or runtime is installed. It is an error if it is active or enabled.
      Service-docker: Docker is active or enabled. It can share containerd, and change the forwarding policy.
      Service-kubelet: A kubelet that kubeboot did not start is running.
      Masked-…: An administrator has masked this unit, which kubeboot would install again.
      DropIn-…: This drop-in changes a unit that kubeboot installs.
      Containers: Containers of another cluster are running.
      CgroupDriverRunning: Running pods use the cgroupfs driver.
      Mounts-…: Volumes of another cluster's pods are still mounted.
      FileAvailable-…: This file is from another cluster, or is a stray manifest that the kubelet would start.
      DirAvailable-…: etcd's data directory is not empty.
      Leftover-…: This directory has the data of another distribution or pod network.
      Link-…: Another cluster has left this network interface.
      CNIConfig-…: This CNI configuration would give pods another network.
      CNIState: CNI's directories still record another cluster's pod addresses.
      FlannelSubnet: flannel's `subnet.env` is from a cluster with another pod subnet.
      BridgeAddress: The bridge `cni0` does not have the address of the Node's pod range. `init` and `join` repair this.
      Nftables-…: Another cluster has left this nftables table.
      IptablesChains: Another cluster's iptables chains still filter packets.
    Other machines and the endpoint:
      PeerUnreachable-…: This port of a control plane is unreachable. A machine that is down is a warning while another responds.
      EndpointUnknown: The name of the control plane endpoint cannot be resolved. This is an error on a worker.
      EndpointUnreachable: The control plane endpoint does not accept connections. This is an error on a worker.
      ClockSkew: The clock differs from the control plane's by over 2.5 seconds. Over 30 seconds is an error.
      VersionSkew: The kubelet's version is too old or too new for the API servers.
      DuplicateAddress: Another Node has this machine's address.
      DuplicateMachineID: Another Node has the same machine ID. It is a warning if both have already joined.
      DuplicateProductUUID: Another Node has the same product UUID, because the virtual machine was cloned.
      MixedNetworks: This machine uses a public address and the control planes private ones, or the reverse.
      EvenControlPlanes: etcd would have an even number of members, which tolerates no more failures than one fewer.
      VirtualIPOwn: The virtual IP is this machine's own address.
      VirtualIPNetwork: The virtual IP is outside this machine's network.
      VirtualIPPeers: The virtual IP's `peers` do not include this machine.
      VirtualIPTaken: Another machine uses the virtual IP. It is a warning if only the ARP table suggests that.
    External etcd:
      EtcdPlacement: The configuration would switch between local and external etcd, which moves no data.
      ExternalEtcdFile-…: This certificate or key for etcd is missing or empty.
      ExternalEtcdCertificate-…: This client certificate or CA file for etcd is not usable.
      ExternalEtcd-…: This member is unreachable or unhealthy. It is a warning while a majority responds.
      ExternalEtcdVersion: A member is older than 3.5.24.
      ExternalEtcdCluster: The endpoints belong to different etcd clusters.
      ExternalEtcdData: etcd holds another cluster's data under this cluster's prefix.
      ExternalEtcdUnseen: etcd's data cannot be read, so another cluster may be using it. It is a warning once this machine's API server uses an external etcd.

- title: Doctor
  text: "[`doctor`](repair.md#find-the-cause) reports these in addition to the [preflight findings](#preflight)."
  sources: [operations/doctor/, cluster/state/]
  tables:
    Services and files:
      NotExamined: The machine could not be examined over SSH. It is a warning for a machine of the cluster that your list lacks.
      Check-…: An error stopped this check.
      Unchecked-members: The cluster's machines could not be listed, so your list may lack some.
      Unit-…: This service or timer is not active.
      Address: No interface has the address by which the cluster knows this machine.
      RuntimeData: Files of containerd's data are [missing or damaged](repair.md#containerds-data), so it cannot create containers.
      Image-…: This image's unpacked files are damaged, so its containers cannot run.
      Drift-…: The machine or cluster differs from the configuration, so this step would make a change.
      Drift: The comparison with the configuration could not be completed.
      File-…: This file, which kubeboot wrote, is missing or empty. A manual edit is a warning.
      StaleInput-…: A file [changed after this component started](repair.md#what-doctor-covers), so it needs a restart.
      StaleInput-memory: The machine's memory size has changed since the kubelet started.
      ChangeUnderWay: An upgrade, a rotation or a similar change is unfinished. Steps are not checked for drift until it ends.
    Certificates and keys:
      Certificate-…: This certificate is damaged, not valid yet, expired, or about to expire.
      CertificateRenewal: The last automatic renewal of this machine's certificates failed.
      KubeletRequest-…: This Node's request for a serving certificate was refused, or has waited for over two minutes.
      KubeletCertificate-…: The API server cannot verify this Node's kubelet, so `kubectl logs` and `exec` fail.
      KubeletVerification: The API server does not verify kubelets, because some lack a certificate from the cluster CA.
      SecretsInClear: Some Secrets are unencrypted in etcd, although encryption is on.
      Encryption-…: This API server cannot read Secrets, usually because it lacks their key.
      ServiceAccountKeys-…: This API server and another verify tokens with different keys, so one rejects pods' requests.
    API and load balancers:
      API: The Kubernetes API cannot be reached.
      APIServer: The API server on this machine is not ready.
      APIEndpoint: An API server is ready, but the endpoint does not lead to one.
      APIEndpointName: This machine cannot resolve the endpoint's name.
      APICredentials: The API is ready, but does not work with this machine's kubeconfig.
      LoadBalancer: haproxy does not respond on this machine.
      Backend-…: This API server fails haproxy's health check. It is a warning if a load balancer does not list it yet.
      BackendClusters: haproxy's API servers belong to different clusters. It is a warning if all belong to one that is not this machine's.
      VirtualIP: No API server responds at the virtual IP.
      BalancerToken: A dedicated load balancer's token is missing or expired, so it cannot discover new API servers.
      Endpoints: A dedicated load balancer cannot read the list of API servers.
      APIService-…: This aggregated API does not respond, so no namespace can be deleted.
      Namespace-…: This namespace has been stuck in Terminating for over two minutes.
    etcd and backups:
      Etcd: The etcd member on this machine does not respond.
      EtcdLeader: etcd has no leader, because a majority of its members does not respond.
      EtcdQuorum: The files of all machines show that etcd has no quorum. The finding names the missing members, and what helps.
      EtcdDisputed: The machines hold different etcd clusters, and no restore or recovery explains that.
      EtcdDropped: The machine has the data of a member that was dropped. Set that aside, so that it can join again.
      EtcdDamaged: A member cannot start with its data. `up` sets that aside, and replaces the member.
      SharedKey: A machine's CA or key is damaged or outdated, or nothing shows which machine has the cluster's.
      OtherRun: The API is down while another run has locked a machine.
      EtcdLearner: A member is joining etcd, or its join did not finish.
      EtcdData: etcd waits, because its data is missing, not mounted or outdated.
      EtcdSize: The database has exceeded 70% of its quota. Over 90% is an error.
      EtcdAlarm-…: etcd has raised this alarm. `NOSPACE` means that it is full, and `CORRUPT` that its members' data differs.
      EtcdDefragmentation: The last defragmentation failed.
      EtcdSnapshot: The last scheduled snapshot, or its copy, failed.
      EtcdSnapshotAge: The newest snapshot is too old for its schedule.
      BackupKeys: The cluster's keys have no scheduled [backup](backup.md), and snapshots alone cannot restore it.
      UnfinishedRepair: A restore or an etcd recovery was interrupted, and must be finished or abandoned.
    Nodes, system pods and addons:
      Malformed-…: Objects of this kind have a time, address or reference that no working kubelet writes. It is ignored.
      NodeReady-…: This Node is not Ready.
      Cordoned-…: This Node is cordoned, so it gets no new pods.
      NotUpgraded-…: This Node runs an older version than the cluster.
      VersionSkew-…: The versions of this kubelet and the API servers, or of two API servers, are not supported together.
      MemoryPressure-…: This Node reports that it is low on memory.
      DiskPressure-…: This Node reports that it is low on disk space or inodes.
      PIDPressure-…: This Node reports that it is low on process IDs.
      NetworkUnavailable-…: This Node reports that its pod network is not set up.
      Pod-…: This system pod is not ready. It is a warning while the pod is starting.
      Restarts-…: This system pod has restarted ten times or more.
      PodRefused-…: This system workload cannot create pods, for example because of a webhook or a quota.
      Missing-…: This object or static pod belongs to the configuration, but does not exist.
      Hung-…: A signal has stopped this network program, or kube-proxy does not answer its health check.
      Addon-…: This addon is unhealthy. It is a warning if kubeboot lacks the files to check it.
      AddonCertificate-…: A certificate in this Secret of a user-defined addon or of Cilium has expired, or expires within 30 days.
      Unprotected-…: flannel, this addon or the machine's lock lacks [a protection](security.md#missing-protections) against workers, pods or local users, or this step [needs your decision](changing.md#decisions).
    Your workloads:
      Webhook-…: A required admission webhook of this configuration cannot be called. It is an error if that prevents pods.
      WorkloadRefused-…: This workload lacks pods, because a quota, Pod Security or another rule refuses them.
      NoWorker: Pods are pending, because every Node is a tainted control plane.
      StorageClass-…: Claims are pending, because this StorageClass, or a default one, does not exist.
      ServicePending-…: This Service of type LoadBalancer has no external address.
      Provisioner-…: This provisioner has created no volume for pending claims.
      Autoscaler-…: This HorizontalPodAutoscaler gets no metrics.
      NoController-…: This Ingress or Gateway has no address, and its class does not exist.
      NoIssuer-…: This Ingress or Gateway asks for a certificate from an issuer that does not exist.
      PodWaiting-…: This workload's pods [wait for something](repair.md#what-doctor-covers) that their Node or the cluster lacks.
    Pod network and DNS:
      DNS: The cluster's DNS does not resolve the Service `kubernetes`.
      DNSLoop: CoreDNS forwards queries to itself.
      StaleInput-coredns: CoreDNS's name servers differ from the machine's current ones. It is an error if they have none in common.
      ExternalNames: CoreDNS cannot resolve names outside the cluster.
      NetworkAgent: Cilium's agent does not run on this machine, or is not ready.
      NetworkConfig: Cilium's agent runs, but the machine has no CNI configuration.
      Flannel: flannel's tunnel interface is missing.
      FlannelNode-…: This Node lacks flannel's annotations, usually because it was deleted and has registered again.
      PodRange-…: Pods on this Node have addresses outside its pod range.
      Route-…: There is no route to the pods of this Node or range.
      Neighbour-…: flannel's interface has no neighbour entry for this Node.
      Overlay-…: flannel's interface has a route to this range, but no neighbour entry for it.
      PodRoute-…: Another route discards or diverts the packets for these pods.
      BridgeRoute: There is no route to the Node's own pods.
      PodLink-…: This bridge or tunnel interface is down.
      Forwarding-…: Forwarding is off for this interface.
      NodeUnreachable: Other Nodes do not respond through the pod network.
      PodUnreachable-…: A DNS pod on this Node does not respond through the pod network.
      PacketSize: Full-size packets are lost between Nodes, so large transfers hang. It is a warning if they cannot be tested.
      PodAddresses: The Node's pod range has no free address. Leaked addresses alone are a warning.
    Packet filters:
      Dropped-…: A rule or policy at this netfilter hook drops packets of pods or of their tunnel.
      PacketRules: The nftables rules of the cluster's network programs are missing, usually after a firewall restart.
      HostPortRules-…: This pod's host ports have lost their packet rules, usually in a firewall restart. Only a new pod gets them again.
      NetworkPolicies: kube-network-policies does not respond, or has no rules on this machine.
      PolicyLabels: The table for [connection labels](pod-network.md#networkpolicies) is missing or empty, so ingress policies can cut outgoing connections.
      PolicyPacketSocket: A [packet socket](pod-network.md#networkpolicies) keeps pods with a policy from connecting to other machines.
      RestrictedPorts: The table for [restricted ports](pod-network.md#restricted-ports) is missing, or its service has stopped.
      RestrictedPorts-…: The restricted ports still accept this address, which belongs to no Node.
      FirewallBypass: The firewall script of kubeboot 1.0 accepts packets ahead of rules that protect the machine.
    WireGuard:
      TunnelBypass-…: Pod traffic leaves through this interface instead of the tunnel.
      TunnelRoute: Pod traffic is discarded instead of entering the tunnel.
      TunnelBlackhole: The route that stops unencrypted pod traffic while flannel restarts is missing.
      TunnelLeftover: A VXLAN interface remains, and can carry pod traffic unencrypted.
      TunnelUntested: A network switch is unfinished, or a test connection through the tunnel was rejected.

- title: Verify
  text: >-
    [`verify`](quick-start.md#verify-the-cluster) reports each check as passed, failed or skipped, and gives [doctor's findings](#doctor) as the
    causes of a failure.
  sources: [operations/verify/]
  tables:
    "":
      pod: The Node is not Ready, or cannot start two pods with an address of each IP family.
      logs: The API server cannot read a pod's log.
      exec: The API server cannot run a command in a pod.
      same-node: Two pods on one Node cannot exchange a TCP request, or 20 UDP datagrams without loss.
      across-nodes: That exchange fails between pods on different Nodes, or IP forwarding was off.
      full-size: Two pods cannot exchange 64 KiB over TCP, or a datagram as large as their MTU (unfragmented, with flannel and IPv4).
      service: A new Service does not lead to a pod on the same Node, to one on another Node, or back to the sender.
      node-port: Pods on this Node or its neighbours cannot reach a new NodePort on the Node's address.
      dns: The pod's name server, or one of up to five DNS pods, does not resolve a new Service over UDP and TCP.
      api: The Service `kubernetes`, or one of up to five API servers, does not respond to a pod.
      network-policy: An ingress policy leaves a denied port open, or blocks an allowed port or the pod's outgoing connections.
      volume: A pod cannot write to a new volume of 1 GiB from the default StorageClass.
      gateway: The gateway addon does not serve a new HTTPRoute on its cluster IP.

- title: Upgrades
  text: >-
    [`upgrade`](upgrade.md) also checks its [drains](#drains-and-outages), and the
    [parts that you manage](#parts-that-you-manage).
  sources: [operations/upgrade/, preflight/upgrade.py, preflight/component_flags.py, preflight/kubelet_settings.py]
  tables:
    "":
      NodeNotReady: A control plane is not Ready.
      WorkerNotReady: A worker is not Ready, and keeps its version.
      KubeletTooOld: A kubelet would be too far behind the new API servers.
      EtcdUnhealthy: An etcd member is not healthy.
      EtcdLearner: An etcd member has not finished joining.
      EtcdAlarm: An etcd member reports an alarm.
      EtcdTooOld: etcd needs an intermediate release before the new one.
      ExternalEtcd: etcd is external, so it is neither upgraded nor backed up.
      DiskSpace: The new binaries and images, or the etcd snapshot, do not fit on the disk.
      CertificateEnds: A certificate expires within seven days.
      AddonImages: An addon's images are neither in the artifact source nor on the machines.
      ReleaseCandidate: The new version is a release candidate.
      RemovedApi: The cluster has objects that the new version cannot read.
      RemovedFlag: The new version rejects one of your flags.
      RemovedGate: The new version rejects one of your feature gates, or its value.
      RemovedSetting: The new version rejects another of your settings.
      UnlimitedEvents: The kubelet's `eventRecordQPS` is 0, which means no limit from 1.37 on.
      SELinuxVolumes: Pods with different SELinux labels share a volume, and cannot run on one Node from 1.37 on.
      EditedObject: The upgrade would revert a manual edit of an object, such as the Corefile.
      EditedManifest: The upgrade would overwrite a manual edit of a static pod.
      EditedFile: A kubelet's configuration differs from the cluster's, after a manual edit or an incomplete change.
      DataLocation: Overwriting a manual edit would orphan containers or data.
      ContainerdVersion: An adopted machine runs containerd 1.6, from which containerd supports no direct upgrade.
      ContainerdCommand: containerd's unit starts another program than the one that the upgrade installs.
      ContainerdUnit: kubeboot replaces containerd's unit, and keeps your settings in a drop-in.
      ContainerdConfig: Your containerd configuration is not valid TOML.
      ContainerdSetting: Your containerd configuration has a setting that containerd 2 has removed.
      SandboxImage: The new containerd would have to pull its default sandbox image. This is an error at an offline site.
      Unchecked: An error stopped a check of the cluster or of a drain.

- title: Drains and outages
  text: >-
    `upgrade` and `os` check what their drains and restarts would interrupt. Removals and `doctor` also look for
    [pods that could not start again](applications.md#what-the-plan-reports).
  sources: [preflight/evictions.py, preflight/admission.py, preflight/outages.py, preflight/replacements.py, fleet/runs/outages.py,
    cluster/workloads/pool_checks.py]
  tables:
    "":
      BlockedBudget: A PodDisruptionBudget would block a drain. It is a warning if an operator manages the budget or its pods.
      SeveralBudgets: A pod matches several PodDisruptionBudgets, so Kubernetes refuses to evict it.
      HealthCheckMissing: The run would disrupt a pool that has a `healthCheck`, and has neither that command nor `--health-check`. It cannot be ignored.
      UnmanagedPods: No controller would recreate some evicted pods.
      WebhookDown: A required admission webhook does not respond, so pods cannot be recreated.
      PodDenied: Admission would deny a pod when it is recreated.
      PodCannotStart: A recreated pod would lack an object that it needs or a Node that accepts it, or an unready pod of its StatefulSet stands in its way.
      SingleWebhook: A required webhook has one ready pod, so requests are rejected while it moves.
      SingleReplica: A workload has one ready pod, and is unavailable while it moves.
      PodOutage: Some pods are down until their Node returns, because no other Node can take them, or it reboots without a drain.
      AttachedVolumes: A Node reboots without a drain while volumes are attached to it.
      PodsStay: No other Node can run a Node's pods, so its kubelet changes its minor version without a drain.
      LocalVolumes: Pods with local volumes are down while their Node is drained. The data is kept. A removal refuses unless this name is ignored.
      LocalData: Evicted pods lose the data in their emptyDir volumes.
      SlowPods: A pod's termination grace period is longer than the drain timeout.
      ApiOutage: The API is unavailable for a time, because it depends on one API server, etcd member or load balancer.

- title: OS updates
  text: "[`os upgrade` and `os reboot`](os.md) also check their [drains](#drains-and-outages)."
  sources: [operations/os/]
  tables:
    "":
      ClusterUnhealthy: The cluster is unhealthy, and no further machine is changed until it recovers.
      NodeNotReady: A kubelet does not report its status, so its Node cannot be drained.
      SshServer: sshd would not start again after an update or a reboot.
      Repository: A package repository has a problem, so updates may be missing. The run installs the others, and exits with 1.
      KeptBack: The package manager leaves out some updates.
      ProtectedPackages: kubeboot leaves out updates of packages that the cluster runs on, such as your own runtime or etcd.
      EtcdUnhealthy: A member of your own etcd is unhealthy, so a reboot could break its quorum.
      ApiOutage: Your own etcd runs on a machine that reboots, and has fewer than three endpoints.
      OwnMachine: The computer that runs the command reboots, so you must run the command again.
      ResumedRun: This run resumes an unfinished one, and does not repeat its reboots.

- title: Restores
  text: "[`restore`](restore.md) also runs [preflight](#preflight) on its new machines."
  sources: [operations/backup/]
  tables:
    "":
      RestoreSpace: etcd's disk has too little free space for the snapshot.
      FormerControlPlane: The original cluster still runs, so the restore would create a second one.
      BackupBeforeRotation: The backup precedes a rotation of the cluster CA, so surviving machines could not reconnect.
      ExternalEtcdEmpty: The external etcd lacks the cluster's data, and must be restored first.
      ControlPlaneTaint: The former control planes ran workloads, but the new one gets the control plane taint.
      DrillKMS: A [drill](restore.md#test-a-backup) needs the cluster's KMS plugin, whose socket does not exist.

- title: Network changes
  text: "`up` runs these checks before it [adds IPv6](pod-network.md#ipv4-ipv6-or-dual-stack) or [switches the encryption](pod-network.md) of pod traffic."
  sources: [operations/up/ipv6/, operations/up/network_switch/, fleet/runs/network_change.py]
  tables:
    "":
      NodesMissing: All Nodes must change together, but some are unreachable, left out, not Ready or at a new address.
      PodNetwork: The pod network is not kubeboot's flannel, so IPv6 cannot be added.
      IPv6Unreachable: The machines cannot reach each other over IPv6.
      CIDRFull: The IPv6 pod subnet is too small for the existing Nodes.
      NodeFinalizers: Node objects must be replaced to get IPv6 ranges, but have finalizers.
      KubeletVersion: A kubelet runs another minor version than the cluster, and must be upgraded first.
      KubeletAddress: A kubelet listens on only one address, so the IPv6 tunnel cannot be tested.
      Unchecked: An error stopped the checks of a machine.

- title: Adoption
  text: >-
    [`adopt`](adopt.md) also reports [preflight](#preflight) errors, and the
    [parts that you manage](#parts-that-you-manage).
  sources: [operations/adopt/]
  tables:
    The cluster and its installer:
      Installer: kubespray, KubeKey or KubeOne created the cluster, and must not run on it again.
      ClusterAPI: Cluster API manages the machines, and would keep replacing them. This cannot be ignored.
      MachineController: KubeOne's machine-controller manages some machines, and would keep replacing them.
      RenewalTimer: The installer's timer still renews certificates with kubeadm.
      KubernetesVersion: kubeboot does not support the cluster's version.
      Setting: One of the cluster's settings is not valid in kubeboot's configuration.
      AddressRanges: kubeboot does not support the pod or service subnet. This cannot be ignored.
      ClusterName: The cluster keeps a name that would be invalid for a new one.
      LoopbackEndpoint: The endpoint is a loopback address, so the cluster gets one that new machines can reach.
      CertificatesDir: The certificates stay in their own directory, behind the link `/etc/kubernetes/pki`.
    Machines and Nodes:
      Machine: The dry run could not examine a machine.
      ControlPlaneMissing: A control plane is not listed, or is unreachable. This cannot be ignored.
      WorkerCertificate: A worker claims a name or address that its certificate must not have. This cannot be ignored.
      NodesMissing: Some workers are not listed, and remain managed by kubeadm.
      DuplicateNode: Two machines have the identity of one Node. This cannot be ignored.
      DuplicateMachineID: Some machines have the same machine ID, which needs no action.
      NodeVersions: A kubelet does not have the cluster's version.
      NodeReady: A Node is not Ready.
      NodeAddressChanges: A Node will get another address.
      NodeDiffers: A Node's name, addresses, labels or taints would change unintentionally.
      ContainerRuntime: The kubelet's runtime endpoint is not a Unix socket.
      ImageCollection: The disk would become so full that the kubelet deletes kubeboot's images.
      File-…: kubeboot would replace this file of yours, or change its permissions.
      Sysctl-…: kubeboot would change your value of this sysctl.
      Step-…: An obstacle on the machine blocks this step.
    Control planes and haproxy:
      ControlPlanesDiffer: The control planes have different settings, but kubeboot uses the same on all.
      ControlPlaneImage: A static pod's image does not match kubeadm's configuration, as after an interrupted upgrade.
      ControlPlaneUser: A component does not run as root, so it could not read the keys that kubeboot writes.
      FileOwners: A component keeps a container's default capabilities, because it mounts another user's files.
      Manifest-…: kubeboot cannot preserve a setting of this static pod.
      AdvertiseAddress: An API server advertises another address than its Node would get.
      EncryptionKeys: The encryption configuration differs between the control planes.
      EtcdHealth: An etcd member is unhealthy, or the members cannot be read.
      EtcdVersion: etcd's minor version is not the one that kubeboot installs with this Kubernetes.
      EtcdDataDir: The etcd members have different data directories. This cannot be ignored.
      StaticPod: Your own haproxy or keepalived manifest has the same name as kubeboot's.
      PortInUse: Another program listens on a port that haproxy needs.
      HostPort: A pod's hostPort or a Service's NodePort takes a port that haproxy needs.
      OpenFiles: containerd's limit on open files is too low for haproxy.
    Kubelets and workloads:
      KubeletCommand: Your own `ExecStart` overrides kubeboot's, or starts the kubelet through another program.
      KubeletPath: The kubelet's data, credentials or configuration are not at the paths that kubeboot requires.
      KubeletSetting: A field of the kubelet's configuration cannot be preserved, or would keep it from starting.
      KubeletFlags: A flag of the kubelet cannot be preserved.
      KubeletUnit: A setting of the kubelet's unit cannot be preserved.
      KubeletDiffers: The machine keeps its own kubelet settings, which new machines do not get.
      KubeletUnitDiffers: The machine keeps its own settings of the kubelet's unit, which new machines do not get.
      KubeletEdited: The kubelet's files changed after it started, and the adoption applies that change.
      KubeletPackage: The kubelet package is not on hold, and its removal would stop kubeboot's kubelet too.
      CgroupDriver: The kubelet uses the cgroupfs driver, and a switch to systemd would terminate its pods.
      PodAffinity: A Node has lost labels that its pods require, so a restarted kubelet would terminate them.
      NodeFull: A Node's pods, with haproxy, request more than it has, so the kubelet would terminate one.
      StalePodCIDR: A Node's pods use another range than its pod CIDR, and restart with new addresses.
      ServiceOnOneNode: A Service depends on one Node, so it briefly gets `publishNotReadyAddresses` while that kubelet restarts.
    Objects and the network:
      Object-…: kubeboot cannot preserve your edit of this object.
      ObjectRefused: The API server refuses kubeboot's version of an object. This cannot be ignored.
      DeletedObject: Objects that kubeadm created were deleted, and kubeboot would create them again.
      CNIConfig: kubeboot cannot preserve your edit of flannel's CNI configuration.
      PodNetwork: The pod network stays unchanged, and you keep managing it.
      KubeProxy: The Service proxy stays unchanged, and you keep managing it.
      ClusterDNS: The cluster's DNS stays unchanged, and you keep managing it.
      CoreDNS: kubeboot would install CoreDNS, but the cluster has no Corefile to take over.
      CoreDNSImage: CoreDNS keeps your image, even after upgrades.

- title: Parts that you manage
  text: "`adopt` and `upgrade` report the components that kubeboot leaves to you."
  sources: [fleet/discovery/owners_parts.py]
  tables:
    "":
      UnmanagedParts: You must check that these components support each new version of Kubernetes.
      ExternalEtcd: kubeboot does not upgrade your etcd, back it up or renew its certificates.
      KubeProxy: Your kube-proxy keeps its version, so update it after the upgrade.
      KubeProxyTooOld: Your kube-proxy would be more than three minor versions behind the API servers.
      KubeProxyServer: Your kube-proxy reaches the API through a local proxy that new workers do not get.
