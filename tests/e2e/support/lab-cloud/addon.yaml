title: the cloud controller manager of the lab's own cloud
images:
  manager: lab.example/cloud-controller-manager:v0.37.3
question:
  ask: Which Nodes does it know?
  path: /api/v1/nodes?labelSelector=topology.kubernetes.io%2Fregion%3Dlab
  expect: items
