title: volumes on the disk of the Node where their pod runs
images: # The comments give the evidence for each release, as in kubeboot/artifacts/lock.yaml.
  provisioner: docker.io/rancher/local-path-provisioner:v0.0.37 # in use
  helper: docker.io/library/busybox:1.37.0 # in use
options:
  path:
    title: the directory of the volumes on each machine
    default: /opt/local-path-provisioner
  defaultClass:
    title: claims without a storageClassName get these volumes, unless the cluster has another default
    type: boolean
    default: true
question:
  ask: Does the provisioner run?
  path: /apis/apps/v1/namespaces/local-path-storage/deployments/local-path-provisioner
  expect: status.availableReplicas
