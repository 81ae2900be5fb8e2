#!/bin/sh
# Written by kubeboot. Prevents etcd from starting with missing or outdated data. The kubelet starts etcd only if the
# link in /etc/kubernetes/etcd-data points to a marker file, which lies beside the write-ahead log once etcd has run.
# When the log has moved to another directory or disk, this script renames the marker, so that the copy at the old
# location can no longer be used. It runs before each start of the kubelet, and when etcd's manifest is written.
set -eu
umask 077

etc=${KUBEBOOT_ETCD_DATA_DIR:-/etc/kubernetes}
proc=${KUBEBOOT_ETCD_DATA_PROC:-/proc}
link=$etc/etcd-data/marker
manifest=$etc/manifests/etcd.yaml

# A pending manifest is installed while etcd is stopped. Its name is the checksum of the manifest that it replaces.
if [ -f "$manifest" ] && ! grep -qsx etcd "$proc"/[0-9]*/comm; then
  next=$etc/etcd-data/$(sha256sum "$manifest" | cut -d ' ' -f 1).yaml
  if [ -f "$next" ]; then mv "$next" "$manifest"; fi
fi

marker=$(readlink "$link") || exit 0
if [ ! -f "$marker" ]; then
  echo "etcd waits for its data: $marker does not exist"
  exit 0
fi
data=${marker%/*}

# A marker that has outlived the log beside it would let etcd start empty.
if [ "${data%/member/wal}" != "$data" ] || [ "$data" = "$(sed -n 2p "$etc/etcd-data/wal-dir" 2>/dev/null)" ]; then
  set -- "$data"/*.wal
  if [ ! -e "$1" ]; then
    rm -f "$marker"
    echo "etcd waits for its data: $data has no write-ahead log"
    exit 0
  fi
fi

for old in "$data"/kubeboot-marker*; do
  if [ "$old" != "$marker" ]; then rm -f "$old"; fi
done

place=kubeboot-marker-$(stat -f -c %i "$data/")-$(stat -L -c %i "$data/")
case ${marker##*/} in
  "$place"-*) ;;
  *) # The old marker is kept until the next run, because a pod may be starting with it.
    new=$data/$place-$(date +%s%N)
    cp "$marker" "$new"
    sync "$new" "$data"
    ln -sfn "$new" "$link.new"
    mv -fT "$link.new" "$link"
    sync "$etc/etcd-data"
    ;;
esac

if mounts=$(findmnt -rn -o SOURCE,TARGET --target "$data"); then # The last mount hides the earlier ones.
  echo "$mounts" | tail -n 1 >"$etc/etcd-data/mount.new"
  mv -f "$etc/etcd-data/mount.new" "$etc/etcd-data/mount"
fi
