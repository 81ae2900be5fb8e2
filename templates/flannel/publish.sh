# Installs the CNI configuration once flannel is ready. A sandbox that fails earlier waits 15 s for a retry.
set -eu
until [ -s /run/flannel/subnet.env ]; do sleep 0.1; done

is_usable() { [ ! -L "$1" ] && grep -qs '"type" *: *"flannel"' "$1"; }

# An existing file stays, because other software may have chained its plugin to it.
if ! is_usable /etc/cni/net.d/10-flannel.conflist; then
  # kubeboot-cni-config.service moves the file to /run at boot.
  if is_usable /run/flannel/10-flannel.conflist; then
    cp /run/flannel/10-flannel.conflist /etc/cni/net.d/.10-flannel
  else
    cp /etc/kube-flannel/cni-conf.json /etc/cni/net.d/.10-flannel
  fi
  mv -f /etc/cni/net.d/.10-flannel /etc/cni/net.d/10-flannel.conflist
fi
rm -f /run/flannel/10-flannel.conflist

# flannel does not change the MTU of a VXLAN device that exists already.
set_mtu() { # DEVICE HEADER_BYTES
  [ -e /sys/class/net/"$1" ] || return 0
  interface=$(ip -o address | awk -v own="$NODE_IP/" 'index($4, own) == 1 { print $2; exit }')
  mtu=$(cat /sys/class/net/"$interface"/mtu) || return 1
  mtu=$((mtu - $2))
  [ "${POD_MTU:-$mtu}" -ge "$mtu" ] || mtu=$POD_MTU
  ip link set dev "$1" mtu "$mtu"
}
# If this hook failed, the kubelet would stop flannel. `kubeboot doctor` reports a wrong MTU.
set_mtu flannel.1 50 || true
set_mtu flannel-v6.1 70 || true
