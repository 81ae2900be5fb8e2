#!/bin/bash
# Sends packets from a pod's network namespace, and prints a line for each reply.
#
#   pod_probe.sh PLUGIN CONFIG|PROCESS QUERY SECONDS [dns=ADDRESS | kubelet=ADDRESS | neighbour]...
#
# With a CNI plugin, the namespace is a temporary one. Only a file descriptor holds it, so the kernel removes it and its
# interfaces however this script ends. Without a plugin, the namespace is that of PROCESS, or else of a running pod.
plugin=$1 config=$2 owner=$2 query=$3 seconds=$4
shift 4
export LC_ALL=C
pod=/proc/$$/fd/7 neighbour=/proc/$$/fd/8 lock=/run/flannel/kubeboot-probe.lock

unable() {
    echo "unable ${1//$'\n'/ }"
    exit 0
}

cni() { # COMMAND NAME [NAMESPACE]
    CNI_COMMAND=$1 CNI_CONTAINERID=kubeboot-$2 CNI_NETNS=${3-} CNI_IFNAME=eth0 CNI_PATH=${plugin%/*} "$plugin" <<<"$config" 2>&1
}

free_addresses() {
    for name in probe neighbour; do
        [ ! -e "/var/lib/cni/flannel/kubeboot-$name" ] || cni DEL "$name" >/dev/null
    done
}

attach() { # NAME NAMESPACE
    read -r holder < <(exec unshare --net sh -c 'echo $$; exec sleep 10' 2>/dev/null 7<&- 9<&-) ||
        unable "a network namespace cannot be created"
    eval "exec ${2##*/}</proc/$holder/ns/net"
    kill "$holder"
    output=$(cni ADD "$1" "$2") || unable "the CNI plugin failed: $output"
}

# Any pod can give a process this name, but only the pod network's agent can start one outside of its own network.
enter() { # NAME
    while read -r file; do
        process=${file%/*}
        parent=$(sed -n 's/^PPid:\s*//p' "$process/status" 2>/dev/null)
        [ "/proc/$parent/ns/net" -ef /proc/$$/ns/net ] && [ ! "/proc/$parent/ns/mnt" -ef /proc/1/ns/mnt ] &&
            [ ! "$process/ns/net" -ef /proc/$$/ns/net ] && exec 7<"$process/ns/net" && return
    done < <(grep -lsxF "$1" /proc/[0-9]*/comm)
    unable "$1 does not run"
}

# CoreDNS comes first, because it is the pod that a NetworkPolicy is least likely to isolate.
borrow() {
    while read -r file; do
        process=${file%/*}
        [ "$process/ns/net" -ef /proc/$$/ns/net ] && continue
        grep -qs kubepods "$process/cgroup" && exec 7<"$process/ns/net" && return
    done < <(grep -lsx coredns /proc/[0-9]*/comm; grep -ls kubepods /proc/[0-9]*/cgroup)
    unable "no pod runs in the pod network there yet"
}

addresses() { # NAMESPACE
    nsenter --net="$1" ip -o address show scope global | while read -r _ _ _ address _; do echo "${address%/*}"; done
}

in_pod() { timeout "$seconds" nsenter --net="$pod" bash --norc -c "$@"; }

# The query contains a newline. bash writes line by line, as does the dd of older rust-coreutils, so sed sends the datagram.
ask() { # ADDRESS
    # shellcheck disable=SC2016 # The inner shell expands these.
    reply=$(in_pod 'exec 3<>"/dev/udp/$0/53" && printf %b "$1" | sed "" >&3 &&
        exec dd bs=512 count=1 <&3' "$1" "$query" 2>/dev/null | base64 -w 0)
    [ -z "$reply" ] || echo "dns $1 $reply"
}

# A refusal is a reply too.
connects() { # ADDRESS PORT
    # shellcheck disable=SC2016
    output=$(in_pod 'exec 3<>"/dev/tcp/$0/$1"' "$1" "$2" 2>&1) || [[ $output == *refused* ]]
}

# shellcheck disable=SC2016
received_segments() { nsenter --net="$neighbour" awk '$1 == "Tcp:" { count = $11 } END { print count }' /proc/net/snmp; }

# Nothing listens there. The counter distinguishes its refusal from that of a firewall.
greet_neighbour() {
    for address in $(addresses "$neighbour"); do
        before=$(received_segments)
        connects "$address" 53 && [ "$(received_segments)" != "$before" ] && echo "neighbour $address"
    done
}

greet_routers() {
    for family in -4 -6; do
        read -r _ _ address _ < <(nsenter --net="$pod" ip "$family" route show default) || continue
        connects "$address" 10250 && echo "neighbour $address"
    done
}

for tool in unshare nsenter timeout sed; do command -v "$tool" >/dev/null || unable "$tool is not installed"; done
if [ -n "$plugin" ]; then
    [ -s /run/flannel/subnet.env ] || unable "flannel has not started"
    # Whoever can open a file can lock it, so only root may open this one.
    (umask 077 && : >>"$lock") || unable "$lock cannot be created"
    { exec 9<"$lock" && flock -w 20 9; } || unable "another check is running"
    free_addresses
    trap free_addresses EXIT
    attach probe "$pod"
    [[ " $* " != *" neighbour "* ]] || attach neighbour "$neighbour"
elif [ -n "$owner" ]; then
    enter "$owner"
else
    borrow
fi
for target; do
    case $target in
        dns=*) ask "${target#*=}" ;;
        kubelet=*) connects "${target#*=}" 10250 && echo "kubelet ${target#*=}" ;;
        neighbour) if [ -n "$plugin" ]; then greet_neighbour; else greet_routers; fi ;;
    esac &
done
for address in $(addresses "$pod"); do echo "source $address"; done
wait
