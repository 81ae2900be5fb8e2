# The base images that upstream's images are built on. Each record of this directory describes one upstream image and
# becomes one layer of the lab's image.
#
# A record lists only what upstream's image has, at the same path. It may list less, such as no package manager.
# The programs are the lab's own builds or Debian's, so there is one exception: an image also gets the C library and the
# shared libraries that these builds load. Debian's busybox also has more applets than Alpine's, but no links to them.
#
#   source        where the facts were read: repository, file, and version or commit
#   base          the record of the base image; without it, the image is built from scratch
#   binaries      executables of the lock, and their paths
#   debian        files from Debian's packages: into a directory (with a trailing slash), or joined into one file
#   libraries     shared libraries that a program opens at run time, so that its ELF file does not name them
#   applets       symbolic links to /bin/busybox, by directory
#   hard_applets  hard links to /bin/busybox, by directory
#   links, directories (with modes), text, scripts, owners, capabilities (file capabilities), all by path
#   users, groups lines that are added to /etc/passwd and /etc/group of the base image
#   config        how the image is run; each field replaces that of the base image

distroless-static:
  source: {repository: github.com/GoogleContainerTools/distroless, file: static/static.bzl, version: 8a46a50a}
  directories: {/bin: "0755", /tmp: "1777", /root: "0700", /home/nonroot: "0700", /run: "0755", /var/lib: "0755"}
  owners: {/home/nonroot: "65532:65532"}
  debian: &certificates-and-netbase
    /etc/ssl/certs/ca-certificates.crt: [/usr/share/ca-certificates/mozilla/*.crt]
    /etc/: [/etc/protocols, /etc/services]
  text: &nsswitch
    /etc/nsswitch.conf: |
      hosts: files dns
  users:
    - root:x:0:0:root:/root:/sbin/nologin
    - nobody:x:65534:65534:nobody:/nonexistent:/sbin/nologin
    - nonroot:x:65532:65532:nonroot:/home/nonroot:/sbin/nologin
  groups: ["root:x:0:", "nobody:x:65534:", "tty:x:5:", "staff:x:50:", "nonroot:x:65532:"]
  config: {user: "0", environment: [SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt]}

distroless-nonroot:
  source: {repository: github.com/GoogleContainerTools/distroless, file: static/static.bzl, version: 8a46a50a}
  base: distroless-static
  config: {user: "65532", workdir: /home/nonroot}

go-runner: # Kubernetes replaces /go-runner with its kube-log-runner
  source: {repository: github.com/kubernetes/release, file: images/build/go-runner/Dockerfile, version: 0913ee78}
  base: distroless-static
  binaries: {kube-log-runner: /go-runner}
  config: {entrypoint: [/go-runner]}

distroless-iptables: # has neither busybox nor conntrack
  source:
    repository: github.com/kubernetes/release
    file: images/build/distroless-iptables/distroless-bookworm/Dockerfile
    version: d58ab163
  base: go-runner
  debian:
    /bin/: [/bin/dash, /bin/cat, /bin/chmod, /bin/grep, /bin/ln, /bin/rm, /bin/sleep]
    /usr/bin/: [/usr/bin/wc]
    /usr/sbin/ipset: [/usr/sbin/ipset]
    <<: &netfilter
      /usr/sbin/: [/usr/sbin/nft, /usr/sbin/xtables-nft-multi, /usr/sbin/xtables-legacy-multi]
      /usr/lib/{triplet}/xtables/: ["/usr/lib/{triplet}/xtables/*.so"]
  links:
    /bin/sh: /bin/dash
    <<: &iptables # upstream's first six names lead to a wrapper, which chooses nft unless the machine has legacy rules
      /usr/sbin/iptables: xtables-nft-multi
      /usr/sbin/iptables-save: xtables-nft-multi
      /usr/sbin/iptables-restore: xtables-nft-multi
      /usr/sbin/ip6tables: xtables-nft-multi
      /usr/sbin/ip6tables-save: xtables-nft-multi
      /usr/sbin/ip6tables-restore: xtables-nft-multi
      /usr/sbin/iptables-nft: xtables-nft-multi
      /usr/sbin/iptables-nft-save: xtables-nft-multi
      /usr/sbin/ip6tables-nft: xtables-nft-multi
      /usr/sbin/ip6tables-nft-save: xtables-nft-multi
      /usr/sbin/iptables-legacy: xtables-legacy-multi
      /usr/sbin/iptables-legacy-save: xtables-legacy-multi
      /usr/sbin/ip6tables-legacy: xtables-legacy-multi
      /usr/sbin/ip6tables-legacy-save: xtables-legacy-multi

alpine: # /usr is not merged: /usr/bin/wget exists, and /bin/wget does not
  source: {repository: docker.io/library/alpine, file: a published listing of its layer, version: latest in April 2026}
  directories: {/tmp: "1777", /root: "0700", /run: "0755", /var/lib: "0755"}
  debian:
    <<: *certificates-and-netbase
    /bin/: [/bin/busybox]
  links: {/var/run: ../run}
  applets:
    /bin: [ash, base64, cat, chmod, chown, cp, date, dd, df, echo, "false", grep, gzip, hostname, kill, ln, ls, mkdir,
           mktemp, mount, mv, netstat, pidof, ping, ps, pwd, rm, rmdir, sed, sh, sleep, stat, sync, tar, touch, "true", uname]
    /sbin: [ip, sysctl]
    /usr/bin: ["[", awk, basename, cut, dirname, du, env, find, head, id, md5sum, nc, nslookup, printf, readlink, seq,
               sha256sum, sort, tail, tee, test, timeout, tr, traceroute, uniq, vi, wc, wget, which, xargs]
  text: *nsswitch
  users: ["root:x:0:0:root:/root:/bin/sh", "nobody:x:65534:65534:nobody:/:/sbin/nologin"]
  groups: ["root:x:0:root", "www-data:x:82:", "nogroup:x:65533:", "nobody:x:65534:"]
  config: {command: [/bin/sh]}

alpine-netfilter: # Alpine with the packages that flannel adds
  source: {repository: github.com/flannel-io/flannel, file: images/Dockerfile, version: v0.28.11}
  base: alpine
  debian: *netfilter
  links: *iptables

debian-slim: # has no busybox, curl, wget, ip, nc or ps
  source: {repository: Debian, file: the packages of priority required, version: "13"}
  directories: {/tmp: "1777", /root: "0700", /run: "0755", /var/lib: "0755", /usr/sbin: "0755", /usr/lib: "0755"}
  links: {/bin: usr/bin, /sbin: usr/sbin, /lib: usr/lib, /var/run: /run, /usr/bin/sh: dash}
  debian:
    /usr/bin/: [/usr/bin/dash, /usr/bin/cat, /usr/bin/cp, /usr/bin/cut, /usr/bin/date, /usr/bin/env, /usr/bin/false,
                /usr/bin/grep, /usr/bin/head, /usr/bin/id, /usr/bin/ln, /usr/bin/ls, /usr/bin/mkdir, /usr/bin/mv,
                /usr/bin/rm, /usr/bin/sleep, /usr/bin/tail, /usr/bin/timeout, /usr/bin/touch, /usr/bin/tr, /usr/bin/true]
  text: *nsswitch
  users:
    - root:x:0:0:root:/root:/bin/bash
    - www-data:x:33:33:www-data:/var/www:/usr/sbin/nologin
    - nobody:x:65534:65534:nobody:/nonexistent:/usr/sbin/nologin
  groups: ["root:x:0:", "www-data:x:33:", "nogroup:x:65534:"]

busybox:
  source: {repository: github.com/docker-library/busybox, file: latest/glibc/Dockerfile.builder, version: b9ecc068}
  directories: {/tmp: "1777", /root: "0700", /home: "0755", /var/www: "0755"}
  debian: {/bin/: [/bin/busybox]}
  links: {/usr/bin/env: ../../bin/env}
  hard_applets:
    /bin: ["[", ash, awk, base64, basename, cat, chmod, chown, cp, cut, date, dd, df, dirname, du, echo, env, "false", find,
           grep, gzip, head, hostname, httpd, id, ip, kill, ln, ls, md5sum, mkdir, mktemp, mount, mv, nc, netstat, nslookup,
           ping, printf, ps, pwd, readlink, rm, rmdir, sed, seq, sh, sha256sum, sleep, sort, stat, sync, tail, tar, tee,
           test, timeout, touch, tr, traceroute, "true", uname, uniq, vi, wc, wget, which, xargs]
  text: *nsswitch
  users:
    - root:x:0:0:root:/root:/bin/sh
    - www-data:x:33:33:www-data:/var/www:/bin/false
    - nobody:x:65534:65534:nobody:/home:/bin/false
  groups: ["root:x:0:", "www-data:x:33:", "nobody:x:65534:"]
  config: {command: [sh]}
