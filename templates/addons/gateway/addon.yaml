title: HTTP and HTTPS routing with Ingress, Gateway API and HTTPProxy (Contour and Envoy)
alias: contour
images: # each with the evidence that it is published, as in kubeboot/artifacts/lock.yaml
  contour: ghcr.io/projectcontour/contour:v1.33.8 # in use, by one repository
  envoy: docker.io/envoyproxy/envoy:distroless-v1.38.9 # in use, by one repository
options:
  certificates:
    title: "host names that HTTPRoutes serve by HTTPS, each with its TLS Secret: {shop.example.com: NAMESPACE/NAME}"
    type: mapping
    default: {}
  nodes:
    title: labels of the Nodes that receive requests; empty for all Nodes
    type: mapping
    default: {}
service: projectcontour/envoy
question:
  ask: Does Contour serve its Gateway?
  path: /apis/gateway.networking.k8s.io/v1/namespaces/projectcontour/gateways/contour
  expect: status.listeners
