title: a dashboard in the browser
images: # The comments give the evidence for each release, as in kubeboot/artifacts/lock.yaml.
  server: ghcr.io/headlamp-k8s/headlamp:v0.45.0 # in use
alias: dashboard
login: headlamp/viewer
page: /api/v1/namespaces/headlamp/services/headlamp:80/proxy/
question:
  ask: Does its pod run?
  path: /apis/apps/v1/namespaces/headlamp/deployments/headlamp
  expect: status.availableReplicas
