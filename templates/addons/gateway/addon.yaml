title: HTTP and HTTPS routing with Ingress, Gateway API and HTTPProxy (Contour and Envoy)
alias: contour
images: # The comments give the evidence for each release, as in kubeboot/artifacts/lock.yaml.
  contour: ghcr.io/projectcontour/contour:v1.33.8 # in use, by one repository
  envoy: docker.io/envoyproxy/envoy:distroless-v1.38.9 # in use, by one repository
  addresses: docker.io/library/busybox:1.37.0 # in use
options:
  certificates:
    title: "host names that HTTPRoutes serve by HTTPS, each with its TLS Secret: {shop.example.com: NAMESPACE/NAME}"
    type: mapping
    default: {}
  nodes:
    title: labels of the Nodes that receive requests; empty for all Nodes
    type: mapping
    default: {}
  nodeAddresses:
    title: serve ports 80 and 443 on these Nodes' own addresses, without a load balancer
    type: boolean
    default: false
    images: [addresses]
    service: projectcontour/envoy-nodes
  publicAddresses:
    title: with nodeAddresses, the public addresses that NAT forwards to these Nodes
    type: list
    default: []
service: projectcontour/envoy
question:
  ask: Does Contour serve its Gateway?
  path: /apis/gateway.networking.k8s.io/v1/namespaces/projectcontour/gateways/contour
  expect: status.listeners
