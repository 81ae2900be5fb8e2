#!/bin/sh
# Written by `kubeboot adopt`. This wrapper precedes kubeadm on the PATH. It refuses the commands that would overwrite
# kubeboot's files, and names their replacements. All other commands, such as `kubeadm token create`, run as usual.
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
    echo "kubeadm is not installed on this machine; \`kubeboot --help\` lists the commands that replace it" >&2
    exit 127
    ;;
esac
echo "kubeboot has adopted this cluster: use \`$instead\`. Nothing was changed." >&2
[ -z "$kubeadm" ] || echo "\`kubeboot adopt --undo\` returns the cluster to kubeadm. The real kubeadm is $kubeadm." >&2
exit 1
