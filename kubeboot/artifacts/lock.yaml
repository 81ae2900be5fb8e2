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
  cni-plugins:
    url: https://github.com/containernetworking/plugins/releases/download/{version}/cni-plugins-linux-{arch}-{version}.tgz
    sums: "{url}.sha256"
  flannel-cni-plugin: # its release files have no sums of the executable; the image that flannel itself installs it from has
    image: ghcr.io/flannel-io/flannel-cni-plugin:{version}

# What a machine gets. `member` is the executable's name inside of an archive or an image.
binaries:
  kubelet: {project: kubernetes, path: /usr/local/bin/kubelet}
  kubectl: {project: kubernetes, path: /usr/local/bin/kubectl}
  containerd: {project: containerd, member: bin/containerd, path: /usr/local/bin/containerd}
  containerd-shim-runc-v2:
    {project: containerd, member: bin/containerd-shim-runc-v2, path: /usr/local/bin/containerd-shim-runc-v2}
  ctr: {project: containerd, member: bin/ctr, path: /usr/local/bin/ctr}
  runc: {project: runc, path: /usr/local/bin/runc}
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

# Versions by Kubernetes minor; coredns and pause as kubeadm of that patch pairs them, and etcd's minor. etcd can only
# be upgraded to 3.6 from 3.5.32 or later, and to 3.7 from 3.6.11 or later.
# haproxy is the series that the configuration is tested with.
releases:
  "1.37": &newest
    kubernetes: v1.37.1
    etcd: 3.7.0-0
    coredns: v1.14.6
    pause: "3.10.2"
    containerd: v2.3.7
    runc: v1.5.2
    cni-plugins: v1.9.1
    flannel-cni-plugin: v1.9.1-flannel1
    flannel: v0.28.4
    haproxy: "2.6.29"
    keepalived: "2.0.20"
    kube-network-policies: v1.1.1
  "1.36":
    <<: *newest
    kubernetes: v1.36.5
    etcd: 3.6.16-0
    coredns: v1.14.2
  "1.35":
    <<: *newest
    kubernetes: v1.35.12
    etcd: 3.6.16-0
    coredns: v1.13.1
    pause: "3.10.1"
  "1.34":
    <<: *newest
    kubernetes: v1.34.12
    etcd: 3.6.16-0
    coredns: v1.12.1
    pause: "3.10.1"
  "1.33":
    <<: *newest
    kubernetes: v1.33.13
    etcd: 3.5.32-0
    coredns: v1.12.0
    pause: "3.10"

# What is known of the bytes, in the form of a user's own lock. What is not here is asked of the upstream once, over
# verified TLS, and kept in the user's own lock.
known:
  files: {}
  images:
    # as kubernetes/k8s.io lists it, in registry.k8s.io/images/k8s-staging-networking/images.yaml
    registry.k8s.io/networking/kube-network-policies:v1.1.1:
      index: {digest: "sha256:fa4a8a823da474dd6efa3bb80347b5ac58376370e1c179c5d3fa462e14b0e465"}
