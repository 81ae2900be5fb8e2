title: monitoring of the cluster, its machines and its objects, with graphs and alerts
images: # The comments give the evidence for each release, as in kubeboot/artifacts/lock.yaml.
  store: docker.io/victoriametrics/victoria-metrics:v1.151.0 # in use
  alerts: docker.io/victoriametrics/vmalert:v1.151.0 # in use
  machines: quay.io/prometheus/node-exporter:v1.13.1 # in use
  objects: registry.k8s.io/kube-state-metrics/kube-state-metrics:v2.20.0 # in use
options:
  size:
    title: size of the volume
    default: 10Gi
  storageClass:
    title: the volume's StorageClass; empty for the default one
    default: ""
    replaces: local-path
  retention:
    title: retention period of metrics, such as 30d
    default: 30d
  interval:
    title: scrape interval in seconds
    type: number
    default: 30
  alertmanager:
    title: URL of an Alertmanager that sends notifications; without it, alerts are only displayed
    default: ""
  rules:
    title: your own alerting and recording rules, in Prometheus' format
    type: list
    default: []
  restricted:
    title: close the store to pods of other namespaces, by a policy or else by a password
    type: boolean
    default: true
  allowedNamespaces:
    title: with restricted, further namespaces whose pods may read and write all data
    type: list
    default: []
needs: [local-path]
alias: monitoring
page: /api/v1/namespaces/monitoring/services/victoria-metrics:8428/proxy/vmui/#/dashboards
question:
  ask: Which parts of the cluster can be read?
  path: /api/v1/namespaces/monitoring/services/victoria-metrics:8428/proxy/api/v1/query?query=up%3D%3D1
  expect: data.result
  seconds: 180
