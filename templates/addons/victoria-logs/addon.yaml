title: the logs of all pods in one place, with search
images: # The comments give the evidence for each release, as in kubeboot/artifacts/lock.yaml.
  store: docker.io/victoriametrics/victoria-logs:v1.54.0 # in use
  agent: docker.io/victoriametrics/vlagent:v1.54.0 # in use
  limit: docker.io/library/busybox:1.37.0 # in use
options:
  size:
    title: size of the volume
    default: 10Gi
  storageClass:
    title: the volume's StorageClass; empty for the default one
    default: ""
    replaces: local-path
  retention:
    title: retention period of logs, such as 7d
    default: 7d
  restricted:
    title: close the store to pods of other namespaces, by a policy or else by a password
    type: boolean
    default: true
  allowedNamespaces:
    title: with restricted, further namespaces whose pods may read and write all data
    type: list
    default: []
needs: [local-path]
alias: logs
page: /api/v1/namespaces/logging/services/victoria-logs:9428/proxy/select/vmui/
question:
  ask: From which namespaces are there lines?
  path: "/api/v1/namespaces/logging/services/victoria-logs:9428/proxy/select/logsql/field_values?\
    query=%2A&field=kubernetes.pod_namespace&start=1h"
  expect: values
  seconds: 180
