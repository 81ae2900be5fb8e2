title: certificates by themselves, from an authority of the cluster or by ACME (cert-manager)
alias: certificates
images: # each with the evidence that it is published, as in kubeboot/artifacts/lock.yaml
  controller: quay.io/jetstack/cert-manager-controller:v1.21.3 # in use
  webhook: quay.io/jetstack/cert-manager-webhook:v1.21.3 # in use
  cainjector: quay.io/jetstack/cert-manager-cainjector:v1.21.3 # in use
  acmesolver: quay.io/jetstack/cert-manager-acmesolver:v1.21.3 # in use
options:
  email:
    title: your address at an ACME server such as Let's Encrypt; makes the issuer `acme`
    default: ""
  acmeServer:
    title: the directory of the ACME server
    default: https://acme-v02.api.letsencrypt.org/directory
  acmeAuthority:
    title: "who signed the certificate of an ACME server of your own: `base64 -w0 ca.crt`"
    default: ""
  ingressClass:
    title: the class of the Ingresses by which the ACME server is answered
    default: contour
question:
  ask: Does it issue certificates?
  path: /apis/cert-manager.io/v1/namespaces/cert-manager/certificates/cluster
  expect: status.notAfter
