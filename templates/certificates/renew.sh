#!/bin/sh
# Written by kubeboot. Renews this machine's certificates in the last third of their lifetime. It uses the CA keys on
# this machine, and needs neither the API nor etcd. The key, subject, names and usages are kept, so only one file changes
# and no component restarts. A certificate that is not valid yet, because a clock was ahead, is also replaced.
set -u
umask 077
LC_ALL=C
export LC_ALL
PATH=${KUBEBOOT_RENEWAL_PATH:-/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin}

etc=${KUBEBOOT_RENEWAL_DIR:-/etc/kubernetes}
pki=$etc/pki
kubelet=${KUBEBOOT_RENEWAL_KUBELET:-/var/lib/kubelet/pki/kubelet-client-current.pem}
lock=${KUBEBOOT_RENEWAL_LOCK:-/run/kubeboot.lock}
validity=${KUBEBOOT_RENEWAL_VALIDITY:-31536000}
patience=${KUBEBOOT_RENEWAL_PATIENCE:-900}
day=86400
failed=0

warn() { echo "<4>$1" >&2; }

fail() {
  echo "<3>$1" >&2
  failed=1
}

# Succeeds if a time service is running, but has not synchronized the clock yet.
needs_time() {
  state=$(timedatectl show --property=NTP --property=NTPSynchronized 2>/dev/null)
  case $state in
    *NTPSynchronized=yes*) return 1 ;;
    *NTP=yes*) return 0 ;;
  esac
  return 1
}

# The wait ends 15 minutes after the boot, because no time server may be reachable.
wait_for_time() {
  said=
  while needs_time && [ "$(cut -d. -f1 /proc/uptime)" -lt "$patience" ]; do
    [ -n "$said" ] || echo "waiting until the clock is synchronized, but no longer than $((patience / 60)) minutes after the boot"
    said=1
    sleep 5
  done
}

# A clock that shows a time before the creation of a CA must be wrong.
require_time() {
  for ca in "$pki/ca" "$pki/front-proxy-ca" "$pki/etcd/ca"; do
    if [ -s "$ca.key" ] && read_dates "$ca.crt" && [ "$start" -gt "$now" ]; then
      fail "nothing is renewed: $ca.crt is not valid before $(format_time "$start"), and the clock shows $(format_time "$now")"
      exit 1
    fi
  done
}

# Sets `start` and `end` to the certificate's validity period, in seconds since 1970.
read_dates() { # CERTIFICATE
  dates=$(openssl x509 -in "$1" -noout -startdate -enddate -dateopt iso_8601 2>/dev/null) || return 1
  start=$(date -d "$(echo "$dates" | sed -n 's/^notBefore=//p')" +%s) &&
    end=$(date -d "$(echo "$dates" | sed -n 's/^notAfter=//p')" +%s)
}

# Sets `ca` to the CA that signed the certificate. Fails if the CA's key is not on this machine.
find_signer() { # CERTIFICATE
  for ca in "$pki/ca" "$pki/front-proxy-ca" "$pki/etcd/ca"; do
    if [ -s "$ca.key" ] && openssl verify -no_check_time -partial_chain -trusted "$ca.crt" "$1" >/dev/null 2>&1; then
      return 0
    fi
  done
  return 1
}

has_key() { [ "$(openssl pkey -in "$2" -pubout 2>/dev/null)" = "$(openssl x509 -in "$1" -noout -pubkey 2>/dev/null)" ]; }

# Prints the fields that a renewal must not change.
content() { # CERTIFICATE
  openssl x509 -in "$1" -noout -text -certopt no_serial,no_validity,no_signame,no_sigdump |
    sed '/Key Identifier/{N;d;}'
}

format_date() { date -u -d "@$1" +%Y%m%d%H%M%SZ; }

format_time() { date -u -d "@$1" '+%Y-%m-%d %H:%M UTC'; }

# Signs $work/request, and writes $work/new.crt.
sign() {
  cat >"$work/ca.cnf" <<END
[ca]
default_ca = renewal
[renewal]
database = $work/index
new_certs_dir = $work
rand_serial = yes
unique_subject = no
default_md = sha256
copy_extensions = copyall
policy = any
[any]
commonName = optional
END
  : >"$work/index"
  openssl ca -batch -notext -preserveDN -config "$work/ca.cnf" -cert "$ca.crt" -keyfile "$ca.key" \
    -startdate "$(format_date $((now - 600)))" -enddate "$(format_date "$new_end")" \
    -in "$work/request" -out "$work/new.crt" &&
    openssl verify -partial_chain -trusted "$ca.crt" "$work/new.crt"
}

# Writes a copy of the certificate with new dates to $work/new.crt.
sign_again() { # CERTIFICATE KEY
  openssl x509 -x509toreq -copy_extensions copyall -in "$1" -signkey "$2" -out "$work/request" &&
    sign && [ "$(content "$1")" = "$(content "$work/new.crt")" ]
}

# Succeeds if the certificate was due, and its replacement is in $work/new.crt.
renew() { # NAME CERTIFICATE KEY
  name=$1
  if ! read_dates "$2"; then
    fail "$name is not a readable certificate"
    return 1
  fi
  left=$((end - now))
  due=$(((end - start) / 3))
  due=$((due - due * spread / 10000))
  [ "$start" -gt "$now" ] && is_ahead=1 || is_ahead=0
  [ "$left" -lt "$due" ] || [ "$is_ahead" = 1 ] || return 1
  if ! find_signer "$2"; then
    problem="expires in $((left / day)) days"
    [ "$is_ahead" = 0 ] || problem="is not valid before $(format_time "$start")"
    if [ "$left" -lt $((60 * day)) ] || [ "$is_ahead" = 1 ]; then
      warn "$name $problem, and the key of its CA is not on this machine"
    fi
    return 1
  fi
  old_end=$end
  if ! has_key "$2" "$3"; then
    fail "$name does not match its private key"
    return 1
  fi
  if ! read_dates "$ca.crt" || [ "$end" -le "$now" ]; then
    fail "$name cannot be renewed: $ca.crt has expired or is damaged"
    return 1
  fi
  new_end=$((now + validity))
  if [ "$is_ahead" = 1 ]; then # This clock may be behind instead, so the expiry must not become earlier.
    [ "$new_end" -ge "$old_end" ] || new_end=$old_end
  elif [ "$old_end" -ge "$end" ]; then
    warn "$name expires together with its CA, $ca.crt, in $((left / day)) days"
    return 1
  fi
  [ "$new_end" -le "$end" ] || new_end=$end
  [ "$new_end" -gt "$old_end" ] || [ "$is_ahead" = 1 ] || return 1
  if ! sign_again "$2" "$3" >"$work/log" 2>&1; then
    fail "$name cannot be renewed: $(tail -n 3 "$work/log" | tr '\n' ' ')"
    return 1
  fi
}

# Replaces a file's content atomically, and keeps its owner and mode.
replace() { # FILE SOURCE
  new=${1%/*}/.${1##*/}.kubeboot-renewing
  if cp -p "$1" "$new" && cat "$2" >"$new" && cmp -s "$2" "$new" && sync "$new" && mv -f "$new" "$1"; then
    echo "renewed $name, valid until $(format_time "$new_end")"
  else
    rm -f "$new"
    fail "$1 cannot be written; the old file is unchanged"
  fi
}

# Renews the client certificates that are embedded in a kubeconfig.
# shellcheck disable=SC2013 # Base64 contains no spaces.
renew_kubeconfig() { # FILE
  for data in $(sed -n 's/^ *client-certificate-data: *"\{0,1\}\([A-Za-z0-9+/=]*\).*/\1/p' "$1"); do
    echo "$data" | openssl base64 -d -A >"$work/old.crt"
    : >"$work/key"
    for key in $(sed -n 's/^ *client-key-data: *"\{0,1\}\([A-Za-z0-9+/=]*\).*/\1/p' "$1"); do
      echo "$key" | openssl base64 -d -A >"$work/key"
      ! has_key "$work/old.crt" "$work/key" || break
    done
    if renew "$1" "$work/old.crt" "$work/key"; then
      sed "s|$data|$(openssl base64 -A -in "$work/new.crt")|" "$1" >"$work/conf" && replace "$1" "$work/conf"
    fi
  done
}

# Restarts static pods, such as kube-vip, that still mount an earlier version of the kubeconfig.
restart_readers() { # FILE
  grep -qsF "$1" "$etc"/manifests/* || return 0
  # shellcheck disable=SC2013 # Paths in /proc contain no spaces.
  for mounts in $(grep -lsF "/${1##*/}//deleted " /proc/[0-9]*/mountinfo); do
    process=${mounts%/*}
    if grep -qsE 'pod[0-9a-f]{32}' "$process/cgroup"; then # Only the UIDs of static pods have no hyphens.
      echo "restarting $(cat "$process/comm"), which uses an earlier version of $1"
      kill "${process##*/}" 2>/dev/null
    fi
  done
}

# The kubelet renews its own certificate, but it cannot once the API server rejects the current one.
renew_kubelet() {
  file=$(readlink -f "$kubelet")
  if ! read_dates "$file"; then
    make_kubelet && touch "$file" && replace "$file" "$work/pem"
  elif { [ "$end" -le "$now" ] || [ "$start" -gt "$now" ]; } && renew "$file" "$file" "$file"; then
    sed -n '/BEGIN .*PRIVATE KEY/,/END .*PRIVATE KEY/p' "$file" | cat "$work/new.crt" - >"$work/pem"
    replace "$file" "$work/pem"
  fi
}

# Writes a new certificate and key to $work/pem, because a power loss can leave the kubelet's file empty.
make_kubelet() {
  name=$file
  ca=$pki/ca
  node=$(sed -n 's/.*--hostname-override=\([^ "]*\).*/\1/p' "${kubelet%/pki/*}/kubeadm-flags.env" 2>/dev/null)
  if [ ! -s "$ca.key" ] || [ -z "$node" ] || ! read_dates "$ca.crt"; then
    fail "$name is not a readable certificate; to get a new one, repeat the command that set up this machine"
    return 1
  fi
  new_end=$((now + validity))
  [ "$new_end" -le "$end" ] || new_end=$end
  cat >"$work/request.cnf" <<END # A kubelet's common name can have 75 characters, which exceeds the default.
openssl_conf = modules
[modules]
stbl_section = lengths
[lengths]
commonName = min:1,max:75
[req]
distinguished_name = subject
[subject]
END
  if ! openssl req -new -config "$work/request.cnf" -subj "/O=system:nodes/CN=system:node:$node" \
    -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$work/key" -out "$work/request" \
    -addext basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=clientAuth \
    -addext keyUsage=critical,digitalSignature,keyEncipherment >"$work/log" 2>&1 || ! sign >>"$work/log" 2>&1; then
    fail "$name is not a readable certificate, and cannot be replaced: $(tail -n 3 "$work/log" | tr '\n' ' ')"
    return 1
  fi
  cat "$work/new.crt" "$work/key" >"$work/pem"
}

is_public() { # PATH
  case $(stat -L -c %a -- "$1" 2>/dev/null) in '' | *00) return 1 ;; esac
}
# Succeeds if PATH is locked. Anyone can lock a public file, so a process of this user must have it open.
is_held() ( # PATH
  [ -e "$1" ] && ! flock -n "$1" true || exit 1
  is_public "$1" && cd /proc || exit 0
  for process in [0-9]*; do
    if [ ! -O "$process" ] || [ -u "$process/exe" ]; then continue; fi
    for descriptor in "$process"/fd/*; do
      # shellcheck disable=SC3013 # dash, bash and BusyBox have -ef
      [ ! "$descriptor" -ef "$1" ] || exit 0
    done
  done
  exit 1
)

wait_for_time
now=$(date +%s)
if is_held "$lock"; then
  echo "kubeboot is changing this machine; the next run checks its certificates"
  exit 0
fi
case $(openssl version 2>/dev/null) in
  "OpenSSL "[3-9]*) ;;
  *)
    warn "certificates are not renewed: openssl is missing or older than version 3; \`kubeboot up\` or \`kubeboot certs renew\` renews them"
    exit 0
    ;;
esac
work=$(mktemp -d "${RUNTIME_DIRECTORY:-/run}/renewal.XXXXXX") || exit 1
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
# Each machine delays its renewals by up to a tenth of the renewal period, so that not all machines renew at once.
spread=$(cksum </etc/machine-id 2>/dev/null | cut -d' ' -f1)
spread=$((${spread:-0} % 1000))

require_time
rm -f "$etc"/.*.kubeboot-renewing "$pki"/.*.kubeboot-renewing "$pki"/*/.*.kubeboot-renewing
for certificate in "$pki"/*.crt "$pki"/*/*.crt; do
  case $certificate in
    *ca.crt | *\**) ;;
    *) ! renew "$certificate" "$certificate" "${certificate%.crt}.key" || replace "$certificate" "$work/new.crt" ;;
  esac
done
for conf in "$etc/admin.conf" "$etc/super-admin.conf" "$etc/controller-manager.conf" "$etc/scheduler.conf"; do
  [ ! -e "$conf" ] || renew_kubeconfig "$conf"
  restart_readers "$conf"
done
if [ -e "$kubelet" ] || [ -L "$kubelet" ]; then
  renew_kubelet
fi
exit $failed
