# Upstream's images of a cluster. bases.yaml explains the fields.

kube-apiserver:
  source: {repository: github.com/kubernetes/kubernetes, file: build/server-image/kube-apiserver/Dockerfile, version: v1.37.3}
  base: go-runner
  binaries: {kube-apiserver: /usr/local/bin/kube-apiserver}
  capabilities: {/usr/local/bin/kube-apiserver: cap_net_bind_service}

kube-controller-manager:
  source: &server-image {repository: github.com/kubernetes/kubernetes, file: build/server-image/Dockerfile, version: v1.37.3}
  base: go-runner
  binaries: {kube-controller-manager: /usr/local/bin/kube-controller-manager}

kube-scheduler:
  source: *server-image
  base: go-runner
  binaries: {kube-scheduler: /usr/local/bin/kube-scheduler}

kube-proxy:
  source: *server-image
  base: distroless-iptables
  binaries: {kube-proxy: /usr/local/bin/kube-proxy}

pause:
  source: {repository: github.com/kubernetes/kubernetes, file: build/pause/Dockerfile, version: v1.37.3}
  binaries: {pause: /pause}
  config: {entrypoint: [/pause], user: "65535:65535"}

etcd:
  source: {repository: github.com/etcd-io/etcd, file: Dockerfile, version: v3.7.3}
  base: distroless-static
  binaries: {etcd: /usr/local/bin/etcd, etcdctl: /usr/local/bin/etcdctl, etcdutl: /usr/local/bin/etcdutl}
  directories: {/var/etcd: "0755", /var/lib/etcd: "0755"}
  config: {command: [/usr/local/bin/etcd], workdir: /var/lib/etcd/, ports: [2379/tcp, 2380/tcp]}

coredns: # v1.12.0 to v1.14.6 name the user, which the kubelet cannot check for runAsNonRoot; v1.14.7 has its number
  source: {repository: github.com/coredns/coredns, file: Dockerfile, version: v1.14.6}
  base: distroless-nonroot
  binaries: {coredns: /coredns}
  capabilities: {/coredns: cap_net_bind_service}
  config: {entrypoint: [/coredns], user: "nonroot:nonroot", workdir: /, ports: [53/tcp, 53/udp]}

flannel:
  source: {repository: github.com/flannel-io/flannel, file: images/Dockerfile, version: v0.28.11}
  base: alpine-netfilter
  binaries: {flanneld: /opt/bin/flanneld}
  config: {entrypoint: [/opt/bin/flanneld], command: []}

flannel-cni-plugin:
  source: {repository: github.com/flannel-io/cni-plugin, file: Dockerfile.image, version: 0a6e9425}
  base: alpine
  binaries: {cni-flannel: /flannel}

kube-network-policies:
  source: {repository: github.com/kubernetes-sigs/kube-network-policies, file: Dockerfile, version: v0.8.0}
  base: distroless-static
  binaries: {netpol: /bin/netpol}
  config: {command: [/bin/netpol]}

haproxy:
  source: {repository: github.com/docker-library/haproxy, file: 3.0/Dockerfile, version: 3.0.25}
  base: debian-slim
  debian:
    /usr/local/sbin/: [/usr/sbin/haproxy]
    # The base image has the essential package perl-base. These are the parts that `kubeboot verify` uses.
    /usr/bin/: [/usr/bin/perl]
    /usr/lib/{triplet}/perl-base/: ["/usr/lib/{triplet}/perl-base/*.pm"]
    /usr/lib/{triplet}/perl-base/warnings/: ["/usr/lib/{triplet}/perl-base/warnings/register.pm"]
    /usr/lib/{triplet}/perl-base/auto/Socket/: ["/usr/lib/{triplet}/perl-base/auto/Socket/Socket.so"]
    /etc/ssl/certs/ca-certificates.crt: [/usr/share/ca-certificates/mozilla/*.crt]
  libraries: [libgcc_s.so.1]
  directories: {/usr/local/etc/haproxy: "0755", /var/lib/haproxy: "0755"}
  owners: {/var/lib/haproxy: "99:99"}
  users: ["haproxy:x:99:99::/var/lib/haproxy:/bin/sh"]
  groups: ["haproxy:x:99:"]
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
  config:
    entrypoint: [docker-entrypoint.sh]
    command: [haproxy, -f, /usr/local/etc/haproxy/haproxy.cfg]
    user: haproxy
    workdir: /var/lib/haproxy
    stop_signal: SIGUSR1

# The lab's keepalived images lack the entry point, a service manager of osixia's base images, so a pod needs a command.
keepalived:
  source: {repository: github.com/osixia/container-keepalived, file: Dockerfile, version: 2.3.4}
  base: alpine
  debian:
    /usr/local/sbin/: [/usr/sbin/keepalived]
    # keepalived does not start without this file. Debian's build reads it here, upstream's below /usr/local.
    /etc/keepalived/: [/etc/keepalived/keepalived.config-opts]
  directories: {/usr/local/etc/keepalived: "0755"}
  config: {entrypoint: [/usr/sbin/container], command: []}

keepalived-2.0:
  source: {repository: github.com/osixia/container-keepalived, file: image/Dockerfile, version: 2.0.20}
  base: alpine
  debian: {/usr/local/sbin/: [/usr/sbin/keepalived]}
  directories: {/usr/local/etc/keepalived: "0755", /etc/keepalived: "0755"}
  config: {entrypoint: [/container/tool/run], command: []}

httpd: &httpd # the stop signal and the order of PATH are those of the current Alpine variant
  source: {repository: github.com/docker-library/httpd, file: 2.4/Dockerfile, version: 01bbb884}
  base: debian-slim
  debian:
    /usr/local/apache2/bin/httpd: [/usr/sbin/apache2]
    /usr/local/apache2/modules/:
      - /usr/lib/apache2/modules/mod_mpm_event.so
      - /usr/lib/apache2/modules/mod_authz_core.so
      - /usr/lib/apache2/modules/mod_dir.so
      - /usr/lib/apache2/modules/mod_mime.so
      - /usr/lib/apache2/modules/mod_autoindex.so
  libraries: [libgcc_s.so.1]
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
  config:
    command: [httpd-foreground]
    path: /usr/local/apache2/bin
    workdir: /usr/local/apache2
    stop_signal: SIGWINCH
    ports: [80/tcp]

httpd-alpine: # the image of test pods, which use busybox's wget and nslookup
  <<: *httpd
  source: {repository: github.com/docker-library/httpd, file: 2.4/alpine/Dockerfile, version: 2.4.70}
  base: alpine
  users: ["www-data:x:82:82::/home/www-data:/sbin/nologin"]
