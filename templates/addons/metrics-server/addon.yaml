title: CPU and memory of Nodes and pods, for `kubectl top` and the horizontal autoscaler
images: # The comments give the evidence for each release, as in kubeboot/artifacts/lock.yaml.
  server: registry.k8s.io/metrics-server/metrics-server:v0.8.1 # manifest
options:
  replicas:
    title: number of replicas; each needs its own Node
    type: number
    default: 1
  resolution:
    title: scrape interval in seconds
    type: number
    default: 15
question:
  ask: Which Nodes have metrics?
  path: /apis/metrics.k8s.io/v1beta1/nodes
  expect: items
