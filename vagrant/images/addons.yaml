# Upstream's images of addons. bases.yaml explains the fields.

metrics-server:
  source: {repository: github.com/kubernetes-sigs/metrics-server, file: Dockerfile, version: v0.8.1}
  base: distroless-static
  binaries: {metrics-server: /metrics-server}
  config: {entrypoint: [/metrics-server], user: "65534"}

local-path-provisioner:
  source: {repository: github.com/rancher/local-path-provisioner, file: package/Dockerfile, version: v0.0.37}
  binaries: {local-path-provisioner: /usr/bin/local-path-provisioner}
  debian: {/etc/ssl/certs/ca-certificates.crt: [/usr/share/ca-certificates/mozilla/*.crt]}
  config: {command: [/usr/bin/local-path-provisioner]}

victoria-metrics:
  source:
    repository: github.com/VictoriaMetrics/VictoriaMetrics
    file: app/victoria-metrics/multiarch/Dockerfile
    version: v1.151.0
  base: alpine
  binaries: {victoria-metrics: /victoria-metrics-prod}
  config: {entrypoint: [/victoria-metrics-prod], command: [], ports: [8428/tcp]}

vmalert:
  source: {repository: github.com/VictoriaMetrics/VictoriaMetrics, file: app/vmalert/multiarch/Dockerfile, version: v1.151.0}
  base: alpine
  binaries: {vmalert: /vmalert-prod}
  config: {entrypoint: [/vmalert-prod], command: [], ports: [8880/tcp]}

node-exporter:
  source: {repository: github.com/prometheus/node_exporter, file: Dockerfile, version: v1.13.1}
  base: busybox
  binaries: {node-exporter: /bin/node_exporter}
  config: {entrypoint: [/bin/node_exporter], command: [], user: nobody, ports: [9100/tcp]}

kube-state-metrics:
  source: {repository: github.com/kubernetes/kube-state-metrics, file: Dockerfile, version: v2.20.0}
  base: distroless-static
  binaries: {kube-state-metrics: /kube-state-metrics}
  config:
    entrypoint: [/kube-state-metrics, --port=8080, --telemetry-port=8081]
    user: nobody
    ports: [8080/tcp, 8081/tcp]

victoria-logs:
  source: {repository: github.com/VictoriaMetrics/VictoriaLogs, file: app/victoria-logs/multiarch/Dockerfile, version: v1.52.2}
  base: distroless-static
  binaries: {victoria-logs: /victoria-logs-prod}
  config: {entrypoint: [/victoria-logs-prod], ports: [9428/tcp]}

vlagent:
  source: {repository: github.com/VictoriaMetrics/VictoriaLogs, file: app/vlagent/multiarch/Dockerfile, version: v1.52.2}
  base: distroless-static
  binaries: {vlagent: /vlagent-prod}
  config: {entrypoint: [/vlagent-prod], ports: [9429/tcp]}

metallb-controller:
  source: {repository: github.com/metallb/metallb, file: controller/Dockerfile, version: v0.16.2}
  base: distroless-static
  binaries: {metallb-controller: /controller}
  config: {entrypoint: [/controller]}

metallb-speaker:
  source: {repository: github.com/metallb/metallb, file: speaker/Dockerfile, version: v0.16.2}
  base: distroless-static
  binaries: {metallb-speaker: /speaker}
  config: {entrypoint: [/speaker]}

contour:
  source: {repository: github.com/projectcontour/contour, file: Dockerfile, version: v1.33.8}
  binaries: {contour: /bin/contour}

envoy: # its base, distroless base-nossl, is the static one with the C library
  source: {repository: github.com/envoyproxy/envoy, file: distribution/docker/Dockerfile-envoy, version: 0252c88f}
  base: distroless-nonroot
  binaries: {envoy: /usr/local/bin/envoy}
  config: {entrypoint: [/usr/local/bin/envoy], command: [-c, /etc/envoy/envoy.yaml], ports: [10000/tcp]}

cert-manager-controller: # the lab has one executable for the four commands, which chooses by its own name
  source: {repository: github.com/cert-manager/cert-manager, file: hack/containers/Containerfile.controller, version: v1.21.3}
  base: distroless-nonroot
  binaries: {cert-manager: /app/cmd/controller/controller}
  config: {entrypoint: [/app/cmd/controller/controller]}

cert-manager-webhook:
  source: {repository: github.com/cert-manager/cert-manager, file: hack/containers/Containerfile.webhook, version: v1.21.3}
  base: distroless-nonroot
  binaries: {cert-manager: /app/cmd/webhook/webhook}
  config: {entrypoint: [/app/cmd/webhook/webhook]}

cert-manager-cainjector:
  source: {repository: github.com/cert-manager/cert-manager, file: hack/containers/Containerfile.cainjector, version: v1.21.3}
  base: distroless-nonroot
  binaries: {cert-manager: /app/cmd/cainjector/cainjector}
  config: {entrypoint: [/app/cmd/cainjector/cainjector]}

cert-manager-acmesolver:
  source: {repository: github.com/cert-manager/cert-manager, file: hack/containers/Containerfile.acmesolver, version: v1.21.3}
  base: distroless-nonroot
  binaries: {cert-manager: /app/cmd/acmesolver/acmesolver}
  config: {entrypoint: [/app/cmd/acmesolver/acmesolver]}

cloud-controller-manager: # the lab's own program, which has no upstream
  source: {repository: kubeboot, file: vagrant/components/cloud-controller-manager/main.go, version: this checkout}
  base: distroless-static
  binaries: {cloud-controller-manager: /cloud-controller-manager}
  config: {entrypoint: [/cloud-controller-manager]}
