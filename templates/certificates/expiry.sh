#!/bin/sh
# Written by kubeboot. Writes the expiry dates of the certificates in the directory $1 to the file $2, as metrics for
# node-exporter's textfile collector.
set -u
umask 022
etc=$1
metrics=$2

certificate() {
  case $1 in
    *.crt) cat "$1" ;;
    *) sed -n 's/^ *client-certificate-data: *"\{0,1\}\([A-Za-z0-9+/=]*\).*/\1/p' "$1" | base64 -d ;;
  esac
}

seconds() { date -d "$(echo "$dates" | sed -n "s/^$1=//p")" +%s; }

for path in "$etc"/pki/*.crt "$etc"/pki/*/*.crt "$etc/admin.conf" "$etc/controller-manager.conf" "$etc/scheduler.conf"; do
  [ -f "$path" ] || continue
  dates=$(certificate "$path" | openssl x509 -noout -dates 2>/dev/null) || continue
  end=$(seconds notAfter)
  echo "kubeboot_certificate_expiry_timestamp_seconds{path=\"$path\"} $end"
  echo "kubeboot_certificate_lifetime_seconds{path=\"$path\"} $((end - $(seconds notBefore)))"
done | sort >"$metrics.new" && mv -f "$metrics.new" "$metrics"
