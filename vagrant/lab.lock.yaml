# What the lab is made of. `vagrant/lab build` turns this into one bundle.
# The Go modules' own sums are in go.sum of components/<directory>; Debian's are in its signed package lists.
kubernetes: v1.37.3
toolchain: go1.26.8

# Earlier minors, to try upgrades from (`vagrant/lab build --since 1.33`): what has another version there.
earlier:
  "1.33": {v1.37.3: v1.33.13, 3.10.2: 3.10.1, "37": "33", v3.7.3: v3.5.33, 3.7.3-0: 3.5.33-0}
  "1.34": {v1.37.3: v1.34.12, 3.10.2: 3.10.1, "37": "34", v3.7.3: v3.6.16, 3.7.3-0: 3.6.16-0}
  "1.35": {v1.37.3: v1.35.12, 3.10.2: 3.10.1, "37": "35", v3.7.3: v3.6.16, 3.7.3-0: 3.6.16-0}
  "1.36": {v1.37.3: v1.36.8, "37": "36", v3.7.3: v3.6.16, 3.7.3-0: 3.6.16-0}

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

# Debian packages that layers take files from: unpacked, never installed; from where this computer's apt has its own.
debian:
  suites: [bookworm, bookworm-updates]
  security: bookworm-security
  packages: [apache2-bin, busybox, ca-certificates, conntrack, haproxy, iptables, keepalived, libc6, libgcc-s1, netbase, nftables]

# Executables that a machine gets, and where.
binaries:
  containerd: /usr/local/bin/containerd
  containerd-shim-runc-v2: /usr/local/bin/containerd-shim-runc-v2
  ctr: /usr/local/bin/ctr
  runc: /usr/local/bin/runc
  kubelet: /usr/local/bin/kubelet
  kubectl: /usr/local/bin/kubectl
  cni-bridge: /opt/cni/bin/bridge
  cni-loopback: /opt/cni/bin/loopback
  cni-portmap: /opt/cni/bin/portmap
  cni-host-local: /opt/cni/bin/host-local
  cni-flannel: /opt/cni/bin/flannel

# Layers, shared by images. `debian` takes files with the libraries that they need (less what the layers below have);
# `concat` joins files; `capabilities` are file capabilities.
layers:
  static:
    directories: {/tmp: "1777", /etc/ssl/certs: "0755"}
    concat: {/etc/ssl/certs/ca-certificates.crt: /usr/share/ca-certificates/mozilla/*.crt}
    text:
      /etc/passwd: |
        root:x:0:0:root:/root:/sbin/nologin
        www-data:x:33:33:www-data:/var/www:/sbin/nologin
        haproxy:x:99:99:haproxy:/var/lib/haproxy:/sbin/nologin
        nobody:x:65534:65534:nobody:/nonexistent:/sbin/nologin
        nonroot:x:65532:65532:nonroot:/home/nonroot:/sbin/nologin
      /etc/group: |
        root:x:0:
        www-data:x:33:
        haproxy:x:99:
        nogroup:x:65534:
        nonroot:x:65532:
      /etc/nsswitch.conf: |
        passwd: files
        group: files
        hosts: files dns
  base:
    below: static
    directories: {/run: "0755", /var/lib: "0755", /root: "0700"}
    links: {/bin: usr/bin, /sbin: usr/sbin, /lib: usr/lib, /lib64: usr/lib64, /var/run: /run}
    debian: [/usr/lib*/ld-linux-*.so.*, /usr/lib/*-linux-gnu/libc.so.6, /usr/lib/*-linux-gnu/libgcc_s.so.1,
             /etc/protocols, /etc/services, /usr/bin/busybox]
    applets: [awk, base64, basename, cat, chmod, chown, cp, cut, date, dd, df, dirname, du, env, false, find, grep, head,
              hostname, id, ip, kill, ln, ls, md5sum, mkdir, mktemp, mount, mv, nc, netstat, nslookup, ping, printf, ps,
              pwd, readlink, rm, rmdir, sed, seq, sh, sha256sum, sleep, sort, stat, sync, tail, tar, tee, test, timeout,
              touch, tr, traceroute, true, uname, uniq, vi, wc, wget, which, xargs]
  netfilter:
    below: base
    debian: [/usr/sbin/nft, /usr/sbin/conntrack, "/usr/sbin/iptables-[lnrt]*", "/usr/sbin/ip6tables-[lnrt]*", "/usr/sbin/xtables-*",
             /usr/lib/*-linux-gnu/xtables/*.so]
    links:
      /usr/sbin/iptables: iptables-nft
      /usr/sbin/iptables-save: iptables-nft-save
      /usr/sbin/iptables-restore: iptables-nft-restore
      /usr/sbin/ip6tables: ip6tables-nft
      /usr/sbin/ip6tables-save: ip6tables-nft-save
      /usr/sbin/ip6tables-restore: ip6tables-nft-restore
  kube-apiserver: {below: static, binaries: {kube-apiserver: /usr/local/bin/kube-apiserver}}
  kube-controller-manager: {below: static, binaries: {kube-controller-manager: /usr/local/bin/kube-controller-manager}}
  kube-scheduler: {below: static, binaries: {kube-scheduler: /usr/local/bin/kube-scheduler}}
  kube-proxy: {below: netfilter, binaries: {kube-proxy: /usr/local/bin/kube-proxy}}
  etcd:
    below: static
    binaries: {etcd: /usr/local/bin/etcd, etcdctl: /usr/local/bin/etcdctl, etcdutl: /usr/local/bin/etcdutl}
    directories: {/var/etcd: "0700", /var/lib/etcd: "0700"}
  coredns:
    below: static
    binaries: {coredns: /coredns}
    capabilities: {/coredns: cap_net_bind_service}
  pause: {binaries: {pause: /pause}}
  flannel: {below: netfilter, binaries: {flanneld: /opt/bin/flanneld, cni-flannel: /flannel}}
  kube-network-policies: {below: static, binaries: {netpol: /bin/netpol}}
  haproxy:
    below: base
    debian: [/usr/sbin/haproxy]
    links: {/usr/local/sbin/haproxy: /usr/sbin/haproxy}
    directories: {/usr/local/etc/haproxy: "0755", /var/lib/haproxy: "0755"}
    owners: {/var/lib/haproxy: "99:99"}
    scripts:
      /usr/local/bin/docker-entrypoint.sh: |
        #!/bin/sh
        # Options alone mean haproxy; haproxy runs as master and worker, in the foreground.
        set -e
        case "${1:-}" in
          -*) set -- haproxy "$@" ;;
        esac
        if [ "${1:-}" = haproxy ]; then
          shift
          set -- haproxy -W -db "$@"
        fi
        exec "$@"
  keepalived:
    below: base
    debian: [/usr/sbin/keepalived]
    directories: {/etc/keepalived: "0755"}
  httpd:
    below: base
    debian: [/usr/sbin/apache2, /usr/lib/apache2/modules/mod_mpm_event.so, /usr/lib/apache2/modules/mod_authz_core.so,
             /usr/lib/apache2/modules/mod_dir.so, /usr/lib/apache2/modules/mod_mime.so,
             /usr/lib/apache2/modules/mod_autoindex.so]
    links: {/usr/local/apache2/bin/httpd: /usr/sbin/apache2, /usr/local/apache2/modules: /usr/lib/apache2/modules}
    directories: {/usr/local/apache2/logs: "0755"}
    text:
      /usr/local/apache2/htdocs/index.html: |
        <html><body><h1>It works!</h1></body></html>
      /usr/local/apache2/conf/mime.types: |
        text/html html htm
        text/plain txt
        text/css css
        application/json json
        image/png png
      /usr/local/apache2/conf/httpd.conf: |
        ServerRoot /usr/local/apache2
        ServerName localhost
        Listen 80
        LoadModule mpm_event_module modules/mod_mpm_event.so
        LoadModule authz_core_module modules/mod_authz_core.so
        LoadModule dir_module modules/mod_dir.so
        LoadModule mime_module modules/mod_mime.so
        LoadModule autoindex_module modules/mod_autoindex.so
        User www-data
        Group www-data
        PidFile logs/httpd.pid
        ErrorLog /proc/self/fd/2
        LogLevel warn
        LogFormat "%h %l %u %t \"%r\" %>s %b" common
        CustomLog /proc/self/fd/1 common
        TypesConfig conf/mime.types
        DocumentRoot /usr/local/apache2/htdocs
        DirectoryIndex index.html
        <Directory />
          Require all denied
        </Directory>
        <Directory /usr/local/apache2/htdocs>
          Options Indexes FollowSymLinks
          Require all granted
        </Directory>
    scripts:
      /usr/local/bin/httpd-foreground: |
        #!/bin/sh
        set -e
        rm -f /usr/local/apache2/logs/httpd.pid
        exec /usr/local/apache2/bin/httpd -f /usr/local/apache2/conf/httpd.conf -DFOREGROUND "$@"

# Images by component: names, users, entry points and commands are the upstream's.
images:
  kube-apiserver: {name: "registry.k8s.io/kube-apiserver:v1.37.3", entrypoint: [/usr/local/bin/kube-apiserver]}
  kube-controller-manager:
    name: registry.k8s.io/kube-controller-manager:v1.37.3
    entrypoint: [/usr/local/bin/kube-controller-manager]
  kube-scheduler: {name: "registry.k8s.io/kube-scheduler:v1.37.3", entrypoint: [/usr/local/bin/kube-scheduler]}
  kube-proxy: {name: "registry.k8s.io/kube-proxy:v1.37.3", entrypoint: [/usr/local/bin/kube-proxy]}
  etcd: {name: "registry.k8s.io/etcd:3.7.3-0", command: [/usr/local/bin/etcd], ports: [2379/tcp, 2380/tcp]}
  coredns:
    name: registry.k8s.io/coredns/coredns:v1.14.7
    entrypoint: [/coredns]
    user: "65532:65532"
    ports: [53/tcp, 53/udp]
  pause: {name: "registry.k8s.io/pause:3.10.2", entrypoint: [/pause], user: "65535:65535"}
  flannel: {name: "ghcr.io/flannel-io/flannel:v0.28.11", entrypoint: [/opt/bin/flanneld]}
  kube-network-policies:
    name: registry.k8s.io/networking/kube-network-policies:v0.8.0
    command: [/bin/netpol]
  haproxy:
    name: docker.io/library/haproxy:2.6.12
    package: haproxy
    entrypoint: [docker-entrypoint.sh]
    command: [haproxy, -f, /usr/local/etc/haproxy/haproxy.cfg]
    user: haproxy
    workdir: /var/lib/haproxy
    stop_signal: SIGUSR1
  keepalived:
    name: docker.io/osixia/keepalived:2.2.7
    package: keepalived
    entrypoint: [keepalived]
    command: [--dont-fork, --log-console]
  httpd:
    name: docker.io/library/httpd:latest
    command: [httpd-foreground]
    path: /usr/local/apache2/bin
    workdir: /usr/local/apache2
    stop_signal: SIGWINCH
    ports: [80/tcp]
