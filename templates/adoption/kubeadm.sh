#!/bin/sh
# Written by `kubeboot adopt`, before kubeadm on the PATH. kubeadm's commands that would change this machine
# behind kubeboot's back say what to use instead; all others, such as `kubeadm token create`, go on to it.
for kubeadm in /usr/local/bin/kubeadm /usr/bin/kubeadm ""; do
  [ ! -x "$kubeadm" ] || break
done

words=
skips=
for word; do
  case $skips$word in
    -v | --v | --rootfs | --kubeconfig | --config) skips=value: ;;
    value:*) skips= ;;
    -*) ;;
    *) words="$words$word " ;;
  esac
done

case $words in
  "upgrade plan "* | "upgrade diff "*) instead="kubeboot upgrade plan" ;;
  "upgrade node "*) instead="kubeboot upgrade node" ;;
  "upgrade "*) instead="kubeboot upgrade apply" ;;
  "certs renew "*) instead="kubeboot certs renew" ;;
  "reset "*) instead="kubeboot reset" ;;
  "init "* | "join "*) instead="kubeboot up" ;;
  *)
    [ -z "$kubeadm" ] || exec "$kubeadm" "$@"
    echo "kubeadm is not installed on this machine; \`kubeboot --help\` lists what takes its place" >&2
    exit 127
    ;;
esac
echo "kubeboot has adopted this cluster: use \`$instead\`. Nothing was changed." >&2
[ -z "$kubeadm" ] || echo "\`kubeboot adopt --undo\` gives it back; $kubeadm is kubeadm itself." >&2
exit 1
