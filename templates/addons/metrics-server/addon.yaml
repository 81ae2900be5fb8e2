title: CPU and memory of Nodes and pods, for `kubectl top` and the horizontal autoscaler
images: # each with the evidence that it is published, as in kubeboot/artifacts/lock.yaml
  server: registry.k8s.io/metrics-server/metrics-server:v0.8.1 # manifest
options:
  replicas:
    title: how many pods answer; two need two Nodes
    type: number
    default: 1
  resolution:
    title: seconds between two readings of each kubelet
    type: number
    default: 15
question:
  ask: Which Nodes have metrics?
  path: /apis/metrics.k8s.io/v1beta1/nodes
  expect: items
