#!/bin/sh
# Written by kubeboot. Renews this machine's certificates in the last third of their life, with the authorities'
# keys on it, and needs neither the API nor etcd. Key, subject, names and usages stay, so that one file changes
# and no component restarts. One that is not valid yet, because a clock was ahead when it was signed, is replaced too.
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

needs_time() { # whether a time service runs and has not set the clock yet
  state=$(timedatectl show --property=NTP --property=NTPSynchronized 2>/dev/null)
  case $state in
    *NTPSynchronized=yes*) return 1 ;;
    *NTP=yes*) return 0 ;;
  esac
  return 1
}

wait_for_time() { # for a quarter of an hour after the boot: then no server answers that knows it
  said=
  while needs_time && [ "$(cut -d. -f1 /proc/uptime)" -lt "$patience" ]; do
    [ -n "$said" ] || echo "waiting until the clock is synchronized, but no longer than $((patience / 60)) minutes after the boot"
    said=1
    sleep 5
  done
}

require_time() { # no clock is right that shows a time before the authorities were made
  for ca in "$pki/ca" "$pki/front-proxy-ca" "$pki/etcd/ca"; do
    if [ -s "$ca.key" ] && read_dates "$ca.crt" && [ "$start" -gt "$now" ]; then
      fail "nothing is renewed: $ca.crt is not valid before $(format_time "$start"), and the clock shows $(format_time "$now")"
      exit 1
    fi
  done
}

read_dates() { # sets start and end of a certificate, in seconds
  dates=$(openssl x509 -in "$1" -noout -startdate -enddate -dateopt iso_8601 2>/dev/null) || return 1
  start=$(date -d "$(echo "$dates" | sed -n 's/^notBefore=//p')" +%s) &&
    end=$(date -d "$(echo "$dates" | sed -n 's/^notAfter=//p')" +%s)
}

find_signer() { # sets ca to the authority that signed a certificate, if its key is here
  for ca in "$pki/ca" "$pki/front-proxy-ca" "$pki/etcd/ca"; do
    if [ -s "$ca.key" ] && openssl verify -no_check_time -partial_chain -trusted "$ca.crt" "$1" >/dev/null 2>&1; then
      return 0
    fi
  done
  return 1
}

has_key() { [ "$(openssl pkey -in "$2" -pubout 2>/dev/null)" = "$(openssl x509 -in "$1" -noout -pubkey 2>/dev/null)" ]; }

content() { # all that must stay
  openssl x509 -in "$1" -noout -text -certopt no_serial,no_validity,no_signame,no_sigdump |
    sed '/Key Identifier/{N;d;}'
}

format_date() { date -u -d "@$1" +%Y%m%d%H%M%SZ; }

format_time() { date -u -d "@$1" '+%Y-%m-%d %H:%M UTC'; }

sign() { # $work/request: the certificate is in $work/new.crt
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

sign_again() { # a certificate and its key
  openssl x509 -x509toreq -copy_extensions copyall -in "$1" -signkey "$2" -out "$work/request" &&
    sign && [ "$(content "$1")" = "$(content "$work/new.crt")" ]
}

renew() { # name, certificate, key: whether there is a new certificate
  name=$1
  if ! read_dates "$2"; then
    fail "$name is not a readable certificate"
    return 1
  fi
  left=$((end - now))
  due=$(((end - start) / 3))
  due=$((due - due * spread / 10000))
  [ "$start" -gt "$now" ] && is_ahead=1 || is_ahead=0
  [ "$left" -lt "$due" ] || [ $is_ahead = 1 ] || return 1
  if ! find_signer "$2"; then
    problem="ends in $((left / day)) days"
    [ $is_ahead = 0 ] || problem="is not valid before $(format_time "$start")"
    [ "$left" -ge $((60 * day)) ] && [ $is_ahead = 0 ] ||
      warn "$name $problem, and the key of its authority is not on this machine"
    return 1
  fi
  old_end=$end
  if ! has_key "$2" "$3"; then
    fail "$name does not belong to its private key"
    return 1
  fi
  if ! read_dates "$ca.crt" || [ "$end" -le "$now" ]; then
    fail "$name cannot be renewed: $ca.crt has ended, or is damaged"
    return 1
  fi
  new_end=$((now + validity))
  if [ $is_ahead = 1 ]; then # the clock may be behind instead: then it is valid as long as before
    [ "$new_end" -ge "$old_end" ] || new_end=$old_end
  elif [ "$old_end" -ge "$end" ]; then
    warn "$name ends with its authority, $ca.crt, in $((left / day)) days"
    return 1
  fi
  [ "$new_end" -le "$end" ] || new_end=$end
  [ "$new_end" -gt "$old_end" ] || [ $is_ahead = 1 ] || return 1
  if ! sign_again "$2" "$3" >"$work/log" 2>&1; then
    fail "$name cannot be renewed: $(tail -n 3 "$work/log" | tr '\n' ' ')"
    return 1
  fi
}

replace() { # a file by another one, in one step; owner and mode stay
  new=${1%/*}/.${1##*/}.kubeboot-renewing
  if cp -p "$1" "$new" && cat "$2" >"$new" && cmp -s "$2" "$new" && sync "$new" && mv -f "$new" "$1"; then
    echo "renewed $name, valid until $(format_time "$new_end")"
  else
    rm -f "$new"
    fail "$1 cannot be written; the old one is still there"
  fi
}

renew_kubeconfig() { # with certificates and keys in it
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

restart_readers() { # static pods such as kube-vip that have mounted an earlier file of this kubeconfig
  grep -qsF "$1" "$etc"/manifests/* || return 0
  for mounts in $(grep -lsF "/${1##*/}//deleted " /proc/[0-9]*/mountinfo); do
    process=${mounts%/*}
    if grep -qsE 'pod[0-9a-f]{32}' "$process/cgroup"; then # the uids of other pods have separators
      echo "restarting $(cat "$process/comm"), which has an earlier $1"
      kill "${process##*/}" 2>/dev/null
    fi
  done
}

renew_kubelet() { # the kubelet renews it itself, unless it is not valid now: then the API refuses the kubelet
  file=$(readlink -f "$kubelet")
  if ! read_dates "$file"; then
    make_kubelet && touch "$file" && replace "$file" "$work/pem"
  elif { [ "$end" -le "$now" ] || [ "$start" -gt "$now" ]; } && renew "$file" "$file" "$file"; then
    sed -n '/BEGIN .*PRIVATE KEY/,/END .*PRIVATE KEY/p' "$file" | cat "$work/new.crt" - >"$work/pem"
    replace "$file" "$work/pem"
  fi
}

make_kubelet() { # another certificate with another key, after a power loss has left an empty file: $work/pem
  name=$file
  ca=$pki/ca
  node=$(sed -n 's/.*--hostname-override=\([^ "]*\).*/\1/p' "${kubelet%/pki/*}/kubeadm-flags.env" 2>/dev/null)
  if [ ! -s "$ca.key" ] || [ -z "$node" ] || ! read_dates "$ca.crt"; then
    fail "$name is not a readable certificate; to get another one, repeat the command that set this machine up"
    return 1
  fi
  new_end=$((now + validity))
  [ "$new_end" -le "$end" ] || new_end=$end
  cat >"$work/request.cnf" <<END # with names of 75 characters, as system:node: and a Node's name may have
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

wait_for_time
now=$(date +%s)
if [ -e "$lock" ] && ! flock -n "$lock" true; then
  echo "kubeboot is changing this machine; the next run looks at its certificates"
  exit 0
fi
case $(openssl version 2>/dev/null) in
  "OpenSSL "[3-9]*) ;;
  *)
    warn "certificates are not renewed: there is no openssl, or one before version 3; \`kubeboot up\` or \`kubeboot certs renew\` renews them"
    exit 0
    ;;
esac
work=$(mktemp -d "${RUNTIME_DIRECTORY:-/run}/renewal.XXXXXX") || exit 1
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
# each machine has its own day, up to a tenth of that third later, so that not all of them renew at once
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
