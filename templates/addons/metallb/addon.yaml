title: addresses for Services of type LoadBalancer, without a cloud
images: # The comments give the evidence for each release, as in kubeboot/artifacts/lock.yaml.
  controller: quay.io/metallb/controller:v0.16.2 # in use
  speaker: quay.io/metallb/speaker:v0.16.2 # in use
options:
  addresses:
    title: free addresses of the Nodes' network, as ranges or in CIDR notation; without the cluster's virtual IP
    type: list
  controlPlanes:
    title: control planes announce addresses too; set it where they are the only Nodes
    type: boolean
    default: false
question:
  ask: Does the controller accept the addresses?
  path: /apis/metallb.io/v1beta1/namespaces/metallb-system/ipaddresspools/default
  expect: status
