# Prints a machine's facts as key=value lines. Reads only, and forks little: it is run by `sh -s` on every machine.
LC_ALL=C
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin${PATH:+:$PATH}
export LC_ALL PATH

first_line() { # KEY FILE
    value=
    [ -r "$2" ] && IFS= read -r value <"$2"
    printf '%s=%s\n' "$1" "$value"
}

fields() { # PREFIX FILE PATTERN...: lines of FILE that begin with a word of PATTERN
    prefix=$1 file=$2
    shift 2
    [ -r "$file" ] || return 0
    while IFS= read -r line || [ -n "$line" ]; do
        for word; do
            case $line in "$word"*) printf '%s=%s\n' "$prefix" "$line" ;; esac
        done
    done <"$file"
}

first_line hostname /proc/sys/kernel/hostname
first_line machine_id /etc/machine-id
first_line kernel /proc/sys/kernel/osrelease
first_line init /proc/1/comm
[ -d /run/systemd/system ] && echo "init=systemd"
fields memory /proc/meminfo MemTotal:
fields swap /proc/swaps /
fields nameserver /etc/resolv.conf nameserver
fields resolver /etc/resolv.conf search options
fields resolved /run/systemd/resolve/resolv.conf nameserver
fields search /etc/resolv.conf search
fields search /run/systemd/resolve/resolv.conf search
if [ -e /etc/kubernetes/resolv-without-wildcards.conf ] || [ -e /var/lib/kubelet/config.yaml.d/30-search-domains.conf ]; then
    echo "dropped_domains=1"
fi
fields capabilities /proc/1/status CapBnd:
if [ -r /etc/os-release ]; then release=/etc/os-release; else release=/usr/lib/os-release; fi
fields os "$release" ID= ID_LIKE=
first_line selinux /sys/fs/selinux/enforce
first_line apparmor /sys/module/apparmor/parameters/enabled
[ -e /sys/fs/cgroup/cgroup.controllers ] && echo "cgroup_v2=1"
[ -e /etc/kubernetes/kubelet.conf ] && echo "joined=1"
credentials=/var/lib/kubelet/pki/kubelet-client-current.pem # only its certificate is printed, never its key
inside=
[ -r $credentials ] && while read -r line; do
    case $line in
        "-----BEGIN CERTIFICATE-----"*) inside=1 ;;
        *-----*) [ -z "$inside" ] || break ;;
        *) [ -z "$inside" ] || printf 'kubelet_certificate=%s\n' "$line" ;;
    esac
done <$credentials
first_line kept_containerd /etc/containerd/kept-by-kubeboot
first_line pool_record /etc/kubernetes/kubeboot-pools.json
first_line pool_changes /var/lib/kubeboot/changed-by-pools
first_line cri_socket /var/lib/kubeboot/cri-socket
fields kubelet_endpoint /var/lib/kubelet/config.yaml.d/10-kubeboot.conf containerRuntimeEndpoint:
if [ -e /etc/systemd/system/kubelet.service.d/10-kubeboot-standalone.conf ]; then
    fields kubelet_endpoint /var/lib/kubelet/config.yaml containerRuntimeEndpoint:
fi
for name in sh systemctl journalctl modprobe ip nft mount umount flock sha256sum openssl conntrack ethtool iptables socat tc \
    swapoff tar ctr containerd runc crictl docker dockerd kubelet kubeadm kubectl firewall-cmd ufw apt-get dnf yum zypper \
    rpm-ostree transactional-update awk find cmp findmnt gzip age curl wget kubeboot restorecon; do
    command -v "$name" >/dev/null 2>&1 && printf 'command=%s\n' "$name"
done
printf 'arch=%s\n' "$(uname -m)"
printf 'cpus=%s\n' "$(nproc)"
uid=$(id -u)
printf 'uid=%s\n' "$uid"
if [ -e /run/ostree-booted ] || { [ "$uid" = 0 ] && [ ! -w /usr ]; }; then echo "read_only_usr=1"; fi
printf 'user=%s\n' "$(id -un)"
printf 'clock=%s\n' "$(date +%s.%N)"
if command -v ip >/dev/null 2>&1; then
    ip -oneline address show scope global | while read -r line; do printf 'nic=%s\n' "$line"; done
    ip -4 route show default | while read -r line; do printf 'default=%s\n' "$line"; done
    ip -6 route show default | while read -r line; do
        printf 'default=%s\n' "$line"
        case $line in
            *" proto ra"*) # the kernel reads router advertisements unless a network manager has turned that off
                link=${line#* dev }
                first_line "advertised_${link%% *}" "/proc/sys/net/ipv6/conf/${link%% *}/accept_ra"
                ;;
        esac
    done
fi
echo "end=1"
