#!/bin/sh
# Written by kubeboot. Approves one kubelet's request for a serving certificate, or annotates it with the reason why not.
# The controller manager signs every approved request, so all of its fields are checked. The rules are in
# approver-rules.awk. A failure means that the request must be retried.
#
#   approver-review.sh NAME
# shellcheck source=approver-common.sh
. "${0%/*}/approver-common.sh"

name=$1
patience=${KUBEBOOT_APPROVER_PATIENCE:-5}
prefix=kubeboot.node-restriction.kubernetes.io

# Saves one field on each line. Fields with arbitrary text are quoted, so that they cannot contain a line break.
read_request() {
  admin get certificatesigningrequests "$name" -o 'go-template={{.metadata.uid}}
{{.metadata.resourceVersion}}
{{if .status.conditions}}decided{{end}}
{{printf "%q" .spec.signerName}}
{{printf "%q" .spec.username}}
{{range .spec.groups}}{{printf "%q" .}} {{end}}
{{range .spec.usages}}{{.}},{{end}}
{{.spec.request}}
{{with .metadata.annotations}}{{with index . "kubeboot.io/refused"}}{{printf "%q" .}}{{end}}{{end}}
' >"$work/request" || return
  {
    read -r uid
    read -r version
    read -r decided
    read -r signer
    read -r requester
    read -r groups
    read -r usages
    read -r encoded
    read -r annotated
  } <"$work/request"
}

# Saves the lines "NODE", 'NODE "ADDRESS"' for each address in its status, "NODE record ADDRESS" for each label, and
# "NODE role control-plane". The lines "API server ADDRESS" come from the API servers themselves, and need no Node.
read_nodes() {
  # shellcheck disable=SC2016 # This is a Go template.
  admin get nodes -o 'go-template={{range .items}}{{$node := .metadata.name}}{{$node}}
{{range .status.addresses}}{{$node}} {{printf "%q" .address}}
{{end}}{{with .metadata.labels}}{{with index . "'"$prefix"'/address"}}{{$node}} record {{.}}
{{end}}{{with index . "'"$prefix"'/ipv6-address"}}{{$node}} record {{.}}
{{end}}{{range $key, $value := .}}{{if eq $key "node-role.kubernetes.io/control-plane"}}{{$node}} role control-plane
{{end}}{{end}}{{end}}{{end}}' >"$work/nodes" &&
    admin get endpointslices.discovery.k8s.io kubernetes --namespace default --ignore-not-found \
      -o 'go-template={{range .endpoints}}{{range .addresses}}API server {{.}}
{{end}}{{end}}' >>"$work/nodes"
}

# The request must be exactly one PEM block, which openssl reproduces byte for byte.
decode_request() {
  printf '%s\n' "$encoded" | base64 -d >"$work/pem" 2>/dev/null
  openssl req -in "$work/pem" >"$work/reproduced" 2>/dev/null && cmp -s "$work/reproduced" "$work/pem"
}

# Prints the subject, a heading, and two lines for each extension: its name and its content.
describe_request() {
  openssl req -in "$work/pem" -noout -text -nameopt RFC2253 \
    -reqopt no_header,no_version,no_pubkey,no_attributes,no_sigdump | sed 's/^ *//'
}

to_hex() { od -An -v -tx1 | tr -d ' \n'; }

encode_expected() { openssl asn1parse -genconf "$work/expected" -genstr "$1" -noout -out /dev/stdout | to_hex; }

# openssl's description is ambiguous: one name with a comma looks like two names. This function therefore encodes what
# the rules have accepted, and requires the request to consist of these bytes and its public key. Go encodes the subject
# as PrintableString, and other programs as UTF8String.
has_expected_encoding() {
  request=$(sed '/^-/d' "$work/pem" | base64 -d | to_hex)
  key=$(openssl req -in "$work/pem" -noout -pubkey | sed '/^-/d' | base64 -d | to_hex)
  for type in PRINTABLESTRING UTF8String; do
    cat - "$work/names" >"$work/expected" <<END
[subject]
1 = SETWRAP,SEQUENCE:organization
2 = SETWRAP,SEQUENCE:name
[organization]
1 = OID:organizationName
2 = $type:system:nodes
[name]
1 = OID:commonName
2 = $type:system:node:$node
[attribute]
1 = OID:extReq
2 = SETWRAP,SEQWRAP,SEQUENCE:extension
[extension]
1 = OID:subjectAltName
2 = OCTWRAP,SEQUENCE:names
[names]
END
    subject=$(encode_expected SEQUENCE:subject)
    attributes=$(encode_expected IMPLICIT:0,SETWRAP,SEQUENCE:attribute)
    [ -n "$subject" ] && [ -n "$key" ] && [ -n "$attributes" ] || return 1
    case ${request#30*020100} in # This skips two lengths and the version.
      "$subject$key$attributes"*) return 0 ;; # Only the signature follows.
    esac
  done
  return 1
}

# Prints "approve LABEL...", "wait REASON" or "refuse REASON".
decide() {
  command -v openssl >/dev/null || { echo "wait openssl is not installed on $(uname -n)" && return; }
  decode_request && description=$(describe_request) || description=
  verdict=$(SIGNER=$signer REQUESTER=$requester REQUESTER_GROUPS=$groups USAGES=$usages DESCRIPTION=$description \
    NODES=$work/nodes NAMES=$work/names awk -f "${0%/*}/approver-rules.awk")
  case $verdict in
    "approve "*) has_expected_encoding || verdict="refuse it is not in the format that kubelets use" ;;
  esac
  printf '%s\n' "$verdict"
}

# The uid and resourceVersion ensure that only the request that was checked is approved.
send_approval() {
  printf '{"apiVersion":"certificates.k8s.io/v1","kind":"CertificateSigningRequest","metadata":{"name":"%s","uid":"%s",
    "resourceVersion":"%s"},"status":{"conditions":[{"type":"Approved","status":"True","reason":"KubebootApproved",
    "message":"All requested names and addresses belong to the Node."}]}}' "$name" "$uid" "$version" |
    admin replace --raw "/apis/certificates.k8s.io/v1/certificatesigningrequests/$name/approval" -f - >/dev/null
}

# The addresses are recorded first, so that no other Node can obtain a certificate for them afterwards.
approve() { # LABELS
  for label in $1; do
    admin label node "$node" "$prefix/$label" >/dev/null || return
  done
  if send_approval 2>"$work/failure"; then
    echo "approved $name: the serving certificate of $node"
  elif ! read_request || [ -z "$decided" ]; then # Otherwise, another control plane was faster.
    cat "$work/failure" >&2
    return 1
  fi
}

# Each reason is written only once, because a control plane with another version of kubeboot may word it differently.
refuse() { # REASON
  : >"$work/refused"
  [ "$annotated" != "\"$1\"" ] && [ "$(cat "$work/reason-$uid" 2>/dev/null)" != "$1" ] || return 0
  echo "<4>$name of $node is not approved: $1" >&2
  admin annotate certificatesigningrequests "$name" --overwrite "kubeboot.io/refused=$1" >/dev/null &&
    echo "$1" >"$work/reason-$uid"
}

while :; do
  read_request || exit
  [ -z "$decided" ] || exit 0
  node=$(printf '%s\n' "$requester" | sed 's/^"system:node:\(.*\)"$/\1/')
  read_nodes || exit
  verdict=$(decide)
  patience=$((patience - 1))
  if [ "${verdict%% *}" != wait ] || [ "$patience" -le 0 ]; then break; fi
  sleep 1
done
case $verdict in
  "approve "*) approve "${verdict#* }" ;;
  ?*" "?*) refuse "${verdict#* }" ;;
  *) refuse "it cannot be read" ;;
esac
