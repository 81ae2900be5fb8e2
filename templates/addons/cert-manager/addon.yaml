title: automatic TLS certificates from a private CA or an ACME server
alias: certificates
images: # The comments give the evidence for each release, as in kubeboot/artifacts/lock.yaml.
  controller: quay.io/jetstack/cert-manager-controller:v1.21.3 # in use
  webhook: quay.io/jetstack/cert-manager-webhook:v1.21.3 # in use
  cainjector: quay.io/jetstack/cert-manager-cainjector:v1.21.3 # in use
  acmesolver: quay.io/jetstack/cert-manager-acmesolver:v1.21.3 # in use
options:
  names:
    title: the names that the issuer `cluster` signs, such as www.example.com or *.example.com
    type: list
    default: []
  email:
    title: email address for an ACME server such as Let's Encrypt; creates the issuer `acme`
    default: ""
  acmeServer:
    title: directory URL of the ACME server
    default: https://acme-v02.api.letsencrypt.org/directory
  acmeAuthority:
    title: "CA certificate of a private ACME server: `base64 -w0 ca.crt`"
    default: ""
  ingressClass:
    title: IngressClass for HTTP-01 challenges
    default: contour
question:
  ask: Does it issue certificates?
  path: /apis/cert-manager.io/v1/namespaces/cert-manager/certificates/cluster
  expect: status.notAfter
