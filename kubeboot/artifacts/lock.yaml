# What a cluster is made of, for each Kubernetes minor that this kubeboot supports, and where upstream publishes it.
# {version} is the release's, {number} the same without its `v`, {arch} amd64 or arm64, {name} the executable's.
format: 1

# Where executables are published, and where their sums are ({url} is the file's own address).
projects:
  kubernetes:
    url: https://dl.k8s.io/release/{version}/bin/linux/{arch}/{name}
    sums: "{url}.sha256"
  containerd: # the static build: it runs whatever the machine's C library
    url: https://github.com/containerd/containerd/releases/download/{version}/containerd-static-{number}-linux-{arch}.tar.gz
    sums: "{url}.sha256sum"
  runc:
    url: https://github.com/opencontainers/runc/releases/download/{version}/runc.{arch}
    sums: https://github.com/opencontainers/runc/releases/download/{version}/runc.sha256sum
  cri-tools:
    url: https://github.com/kubernetes-sigs/cri-tools/releases/download/{version}/crictl-{version}-linux-{arch}.tar.gz
    sums: "{url}.sha256"
  cni-plugins:
    url: https://github.com/containernetworking/plugins/releases/download/{version}/cni-plugins-linux-{arch}-{version}.tgz
    sums: "{url}.sha256"
  flannel-cni-plugin: # its release files have no sums of the executable; the image that flannel itself installs it from has
    image: ghcr.io/flannel-io/flannel-cni-plugin:{version}
  cilium-chart: # a chart repository's index has the sum of each chart
    url: https://helm.cilium.io/cilium-{number}.tgz
    sums: https://helm.cilium.io/index.yaml
  helm:
    url: https://get.helm.sh/helm-{version}-linux-{arch}.tar.gz
    sums: "{url}.sha256sum"
    member: linux-{arch}/helm

# What a machine gets. `member` is the executable's name inside of an archive or an image.
binaries:
  kubelet: {project: kubernetes, path: /usr/local/bin/kubelet}
  kubectl: {project: kubernetes, path: /usr/local/bin/kubectl}
  containerd: {project: containerd, member: bin/containerd, path: /usr/local/bin/containerd}
  containerd-shim-runc-v2:
    {project: containerd, member: bin/containerd-shim-runc-v2, path: /usr/local/bin/containerd-shim-runc-v2}
  ctr: {project: containerd, member: bin/ctr, path: /usr/local/bin/ctr}
  runc: {project: runc, path: /usr/local/bin/runc}
  crictl: {project: cri-tools, member: crictl, path: /usr/local/bin/crictl}
  cni-bridge: {project: cni-plugins, member: bridge, path: /opt/cni/bin/bridge}
  cni-loopback: {project: cni-plugins, member: loopback, path: /opt/cni/bin/loopback}
  cni-portmap: {project: cni-plugins, member: portmap, path: /opt/cni/bin/portmap}
  cni-host-local: {project: cni-plugins, member: host-local, path: /opt/cni/bin/host-local}
  cni-flannel: {project: flannel-cni-plugin, member: flannel, path: /opt/cni/bin/flannel}

# Container images by component.
images:
  kube-apiserver: {project: kubernetes, name: "registry.k8s.io/kube-apiserver:{version}"}
  kube-controller-manager: {project: kubernetes, name: "registry.k8s.io/kube-controller-manager:{version}"}
  kube-scheduler: {project: kubernetes, name: "registry.k8s.io/kube-scheduler:{version}"}
  kube-proxy: {project: kubernetes, name: "registry.k8s.io/kube-proxy:{version}"}
  etcd: {project: etcd, name: "registry.k8s.io/etcd:{version}"}
  coredns: {project: coredns, name: "registry.k8s.io/coredns/coredns:{version}"}
  pause: {project: pause, name: "registry.k8s.io/pause:{version}"}
  flannel: {project: flannel, name: "ghcr.io/flannel-io/flannel:{version}"}
  haproxy: {project: haproxy, name: "docker.io/library/haproxy:{version}"}
  # With loadBalancer.virtualIP only. keepalived publishes no image; this one is widely used, for both architectures
  # (github.com/osixia/container-keepalived). Its start-up scripts are not used: the static pod starts keepalived
  # itself, and asks haproxy with the wget of its busybox.
  keepalived: {project: keepalived, name: "docker.io/osixia/keepalived:{version}", optional: true}
  # Unless networkPolicies.enforced is false.
  kube-network-policies:
    {project: kube-network-policies, name: "registry.k8s.io/networking/kube-network-policies:{version}", optional: true}

# Versions by Kubernetes minor. pause, and the minors of etcd and CoreDNS, are those that kubeadm pairs with it. etcd can
# only be upgraded to 3.6 from 3.5.32 or later, and to 3.7 from 3.6.11 or later. tests/lab/test_locks_agree.py compares
# these versions with the ones that the lab runs.
#
# A git tag does not prove that a file or an image is published, so each pin notes its evidence:
#   release   the project's release process publishes the file or image for every tag, and the tag exists
#   tag       only the tag is known to exist; .ci/release fails unless the files exist too
#   manifest  the project's own files of that release name the image
#   in use    public repositories run this image
releases:
  "1.37": &default
    kubernetes: v1.37.3 # release
    etcd: 3.7.3-0 # in use; registry.k8s.io is not known to have 3.7.4 or 3.7.5
    coredns: v1.14.7 # in use
    pause: "3.10.2" # manifest: kubeadm's constants
    containerd: v2.3.8 # release
    runc: v1.5.4 # tag; its files are published by hand, so the tag does not prove that they exist
    cri-tools: v1.37.0 # release; its compatibility matrix covers Kubernetes 1.27 and later
    cni-plugins: v1.10.0 # release
    flannel-cni-plugin: v1.9.1-flannel1 # manifest: kube-flannel.yml of flannel v0.28.4
    flannel: v0.28.11 # manifest: kube-flannel.yml
    haproxy: "3.0.28" # in use; 3.0 is a long-term series
    keepalived: "2.3.4" # in use
    kube-network-policies: v1.1.1 # manifest: see `known`; components/network/policy_labels.py depends on its rules
  "1.38":
    <<: *default
    kubernetes: v1.38.0-rc.0 # release; v1.38.0 is not known to be published
    coredns: v1.15.0 # manifest: kubeadm's constants
  "1.36":
    <<: *default
    kubernetes: v1.36.8 # release
    etcd: 3.6.16-0 # in use; registry.k8s.io is not known to have 3.6.17 or 3.6.18
  "1.35":
    <<: *default
    kubernetes: v1.35.12 # release
    etcd: 3.6.16-0 # in use
    coredns: v1.13.1 # manifest: kubeadm's constants
    pause: "3.10.1" # manifest: kubeadm's constants
  "1.34":
    <<: *default
    kubernetes: v1.34.12 # release
    etcd: 3.6.16-0 # in use
    coredns: v1.12.1 # manifest: kubeadm's constants
    pause: "3.10.1" # manifest: kubeadm's constants
  "1.33":
    <<: *default
    kubernetes: v1.33.13 # release
    etcd: 3.5.33-0 # in use, by way of a mirror of registry.k8s.io
    coredns: v1.12.0 # manifest: kubeadm's constants
    pause: "3.10" # manifest: kubeadm's constants

# The release before the pin, where public repositories prove that it is published. If the pin is missing, the error
# offers it for artifacts.versions. It is never used without that setting, because it lacks the pin's security fixes.
previous:
  containerd: v2.3.7 # in use
  runc: v1.5.3 # in use

# With podNetwork: cilium only, by project. They are used where kubeboot runs, and no machine gets them.
tools:
  cilium-chart:
    version: "1.20.5" # in use, from this address
  helm:
    version: v4.3.2 # release; its notes list the files of both architectures

# What is known of the bytes, in the form of a user's own lock. What is not here is asked of the upstream once, over
# verified TLS, and kept in the user's own lock.
known:
  files: {}
  images:
    # as kubernetes/k8s.io lists it, in registry.k8s.io/images/k8s-staging-networking/images.yaml
    registry.k8s.io/networking/kube-network-policies:v1.1.1:
      index: {digest: "sha256:fa4a8a823da474dd6efa3bb80347b5ac58376370e1c179c5d3fa462e14b0e465"}
