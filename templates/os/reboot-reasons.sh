# Prints why this machine needs a reboot, one reason on each line. The reboot itself removes every reason.
reboot_reasons() { # [ROOT]
  root=${1:-}
  cat "$root/run/kubeboot-reboot-required" 2>/dev/null || true
  if [ -e "$root/run/reboot-required" ] || [ -e "$root/run/reboot-needed" ]; then echo "a package asks for it"; fi
  booted=$(awk '$1 == "btime" { boot = $2 } $1 == 1 { printf "%.0f", boot + $22 / 100 + 1 }' \
    "$root/proc/stat" "$root/proc/1/stat" 2>/dev/null) || return 0
  if_updated "the kernel" "$root"/boot/vmlinu[xz]-* "$root"/lib/modules/*/vmlinuz "$root"/boot/Image-*
  if_updated "the C library" "$root"/lib64/libc.so.6 "$root"/lib/*-linux-gnu*/libc.so.6
  if_updated systemd "$root"/lib/systemd/systemd
  if_updated "the CPU's microcode" "$root"/lib/firmware/*-ucode
}

# Compares the files' status change time with the boot, because packages preserve the modification time.
if_updated() { # NAME FILE...
  what=$1
  shift
  stat -L -c %Z -- "$@" 2>/dev/null | awk -v booted="$booted" -v now="$(date +%s)" -v what="$what" \
    '$1 > booted + 0 && $1 <= now + 0 { print what " was updated"; exit }'
}
