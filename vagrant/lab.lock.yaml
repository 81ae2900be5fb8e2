# What the lab is made of. `vagrant/lab build` turns this into one bundle.
# It has the versions; what is inside each image is recorded in images/.
# The Go modules' own sums are in go.sum of components/<directory>; Debian's are in its signed package lists.
kubernetes: v1.37.3
toolchain: go1.27.5

# Earlier minors, to try upgrades from (`vagrant/lab build --since 1.33`): what has another version there.
earlier:
  "1.33": {v1.37.3: v1.33.13, 3.10.2: 3.10.1, "37": "33", v3.7.3: v3.5.33, 3.7.3-0: 3.5.33-0}
  "1.34": {v1.37.3: v1.34.12, 3.10.2: 3.10.1, "37": "34", v3.7.3: v3.6.16, 3.7.3-0: 3.6.16-0}
  "1.35": {v1.37.3: v1.35.12, 3.10.2: 3.10.1, "37": "35", v3.7.3: v3.6.16, 3.7.3-0: 3.6.16-0}
  "1.36": {v1.37.3: v1.36.8, "37": "36", v3.7.3: v3.6.16, 3.7.3-0: 3.6.16-0}
# The minor after the default, to try upgrades to (`vagrant/lab build --since 1.37`).
later:
  "1.38": {v1.37.3: v1.38.0-rc.0, "37": "38"}

# Executables from Go modules. From the upstream's release where one can be reached and has a published sum, else
# from source: `{arch}` is Go's name of the architecture, `{name}` the executable's, `{url}` the release file's.
modules:
  kubernetes:
    directory: cluster
    version: v1.37.3
    packages:
      kubelet: k8s.io/kubernetes/cmd/kubelet
      kube-apiserver: k8s.io/kubernetes/cmd/kube-apiserver
      kube-controller-manager: k8s.io/kubernetes/cmd/kube-controller-manager
      kube-scheduler: k8s.io/kubernetes/cmd/kube-scheduler
      kube-proxy: k8s.io/kubernetes/cmd/kube-proxy
      kubectl: k8s.io/kubernetes/cmd/kubectl
      kubeadm: k8s.io/kubernetes/cmd/kubeadm
    variables:
      k8s.io/component-base/version.gitVersion: v1.37.3
      k8s.io/component-base/version.gitMajor: "1"
      k8s.io/component-base/version.gitMinor: "37"
      k8s.io/component-base/version.gitTreeState: clean
      k8s.io/client-go/pkg/version.gitVersion: v1.37.3
      k8s.io/client-go/pkg/version.gitMajor: "1"
      k8s.io/client-go/pkg/version.gitMinor: "37"
      k8s.io/client-go/pkg/version.gitTreeState: clean
    upstream:
      url: https://dl.k8s.io/release/v1.37.3/bin/linux/{arch}/{name}
      sums: "{url}.sha256"
  kube-log-runner: # /go-runner in Kubernetes' images
    directory: cluster
    version: v0.37.3
    packages:
      kube-log-runner: k8s.io/component-base/logs/kube-log-runner
  etcd:
    directory: cluster
    version: v3.7.3
    packages:
      etcd: go.etcd.io/etcd/server/v3
      etcdctl: go.etcd.io/etcd/etcdctl/v3
      etcdutl: go.etcd.io/etcd/etcdutl/v3
    upstream:
      url: https://github.com/etcd-io/etcd/releases/download/v3.7.3/etcd-v3.7.3-linux-{arch}.tar.gz
      sums: https://github.com/etcd-io/etcd/releases/download/v3.7.3/SHA256SUMS
      member: etcd-v3.7.3-linux-{arch}/{name}
  containerd: # needs an earlier k8s.io/cri-api than the kubelet
    version: v2.3.8
    tags: [no_btrfs, no_zfs]
    packages:
      containerd: github.com/containerd/containerd/v2/cmd/containerd
      containerd-shim-runc-v2: github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2
      ctr: github.com/containerd/containerd/v2/cmd/ctr
    variables:
      github.com/containerd/containerd/v2/version.Version: v2.3.8
    upstream:
      url: https://github.com/containerd/containerd/releases/download/v2.3.8/containerd-static-2.3.8-linux-{arch}.tar.gz
      sums: "{url}.sha256sum"
      member: bin/{name}
  runc:
    version: v1.5.4
    static_c: true
    tags: [seccomp]
    packages:
      runc: github.com/opencontainers/runc
    variables:
      main.version: 1.5.4
    upstream:
      url: https://github.com/opencontainers/runc/releases/download/v1.5.4/runc.{arch}
      sums: https://github.com/opencontainers/runc/releases/download/v1.5.4/runc.sha256sum
  cri-tools: # one build serves all minor versions
    version: v1.37.0
    packages:
      crictl: sigs.k8s.io/cri-tools/cmd/crictl
    variables:
      sigs.k8s.io/cri-tools/pkg/version.Version: v1.37.0
    upstream:
      url: https://github.com/kubernetes-sigs/cri-tools/releases/download/v1.37.0/crictl-v1.37.0-linux-{arch}.tar.gz
      sums: "{url}.sha256"
      member: crictl
  cni-plugins:
    directory: cluster
    version: v1.10.0
    packages:
      cni-bridge: github.com/containernetworking/plugins/plugins/main/bridge
      cni-loopback: github.com/containernetworking/plugins/plugins/main/loopback
      cni-portmap: github.com/containernetworking/plugins/plugins/meta/portmap
      cni-host-local: github.com/containernetworking/plugins/plugins/ipam/host-local
    variables:
      github.com/containernetworking/plugins/pkg/utils/buildversion.BuildVersion: v1.10.0
    upstream:
      url: https://github.com/containernetworking/plugins/releases/download/v1.10.0/cni-plugins-linux-{arch}-v1.10.0.tgz
      sums: "{url}.sha256"
      member: ./{plugin}
  cni-flannel: # its own repository is no Go module; this is the last version that shipped with the others
    version: v0.9.1
    packages:
      cni-flannel: github.com/containernetworking/plugins/plugins/meta/flannel
    variables:
      github.com/containernetworking/plugins/pkg/utils/buildversion.BuildVersion: v0.9.1
  flannel: # releases have no published sums
    directory: cluster
    version: v0.28.11
    packages:
      flanneld: github.com/flannel-io/flannel
    variables:
      github.com/flannel-io/flannel/pkg/version.Version: v0.28.11
  coredns:
    directory: cluster
    version: v1.14.7
    packages:
      coredns: kubeboot.io/lab/cluster/coredns
    upstream:
      url: https://github.com/coredns/coredns/releases/download/v1.14.7/coredns_1.14.7_linux_{arch}.tgz
      sums: "{url}.sha256"
      member: coredns
  kube-network-policies: # upstream's later releases are not in the module registry
    directory: cluster
    version: v0.8.0
    packages:
      netpol: sigs.k8s.io/kube-network-policies/cmd

# Executables from one C file each, linked statically.
sources:
  pause: {version: 3.10.2, file: components/pause/pause.c}

# Debian packages that images take files from: unpacked, never installed; from where this computer's apt has its own.
debian:
  trixie:
    suites: [trixie, trixie-updates]
    security: trixie-security
    packages: [apache2-bin, busybox, ca-certificates, coreutils, dash, grep, haproxy, iptables, keepalived, libgcc-s1,
               netbase, nftables]
  bookworm:
    suites: [bookworm, bookworm-updates]
    security: bookworm-security
    packages: [busybox, ca-certificates, coreutils, dash, grep, haproxy, ipset, iptables, keepalived, libgcc-s1, netbase,
               nftables]

# Executables that a machine gets, and where.
binaries:
  containerd: /usr/local/bin/containerd
  containerd-shim-runc-v2: /usr/local/bin/containerd-shim-runc-v2
  ctr: /usr/local/bin/ctr
  runc: /usr/local/bin/runc
  crictl: /usr/local/bin/crictl
  kubelet: /usr/local/bin/kubelet
  kubectl: /usr/local/bin/kubectl
  cni-bridge: /opt/cni/bin/bridge
  cni-loopback: /opt/cni/bin/loopback
  cni-portmap: /opt/cni/bin/portmap
  cni-host-local: /opt/cni/bin/host-local
  cni-flannel: /opt/cni/bin/flannel

# Images by component. `record`: its description in images/, if that is not named as the component. `debian`: the release
# that its files come from, if that is not trixie. `package`: the Debian package whose version the tag must be.
images:
  kube-apiserver: {name: "registry.k8s.io/kube-apiserver:v1.37.3"}
  kube-controller-manager: {name: "registry.k8s.io/kube-controller-manager:v1.37.3"}
  kube-scheduler: {name: "registry.k8s.io/kube-scheduler:v1.37.3"}
  # Upstream has nft 1.0.6.1, which is Debian 12's 1.0.6 with fixes, among them one for a crash at the sets of nft 1.1.3.
  kube-proxy: {name: "registry.k8s.io/kube-proxy:v1.37.3", debian: bookworm}
  etcd: {name: "registry.k8s.io/etcd:3.7.3-0"}
  coredns: {name: "registry.k8s.io/coredns/coredns:v1.14.7"}
  pause: {name: "registry.k8s.io/pause:3.10.2"}
  flannel: {name: "ghcr.io/flannel-io/flannel:v0.28.11"}
  kube-network-policies: {name: "registry.k8s.io/networking/kube-network-policies:v0.8.0"}
  haproxy: {name: "docker.io/library/haproxy:3.0.11", package: haproxy}
  keepalived: {name: "docker.io/osixia/keepalived:2.3.3", package: keepalived}
  httpd: {name: "docker.io/library/httpd:2.4-alpine", record: httpd-alpine}

# Images that only a registry has: kubeboot takes an executable out of them, and no bundle holds them.
registry_images:
  flannel-cni-plugin: {name: "ghcr.io/flannel-io/flannel-cni-plugin:v0.9.1"}

# With `lock.load(previous=True)`: the images of clusters that the previous release of kubeboot made.
previous:
  haproxy: {name: "docker.io/library/haproxy:2.6.12", package: haproxy, debian: bookworm}
  keepalived: {name: "docker.io/osixia/keepalived:2.2.7", package: keepalived, debian: bookworm, record: keepalived-2.0}

# With `lock.load(own_kernel=True)`: the patches that a module needs only on the kernel that containers share.
own_kernel:
  flannel: [github.com/flannel-io/flannel+wireguard.patch]
  kube-network-policies: [github.com/google/nftables.patch]
