apiVersion: kubeboot.io/v1alpha1
kind: Cluster
complete: false
clusterName: kubernetes
kubernetesVersion: v1.37.3
profile: default
single: false
openFirewall: false
saveMemory: true
tuneResources: true
compatibility: true
networking:
  podNetwork: flannel
  kubeProxy: true
  podSubnet: 10.244.0.0/16
  serviceSubnet: 10.96.0.0/12
  dnsDomain: cluster.local
  encryption: none
  flannelMode: nftables
  restrictPorts: true
  restrictMetrics: true
  trustedRanges: []
apiServer:
  extraArgs: []
  extraEnvs: []
  extraVolumes: []
  featureGates: {}
  certSANs: []
  bindPort: 6443
  encryptSecrets: true
  verifyKubelets: true
controllerManager:
  extraArgs: []
  extraEnvs: []
  extraVolumes: []
  featureGates: {}
scheduler:
  extraArgs: []
  extraEnvs: []
  extraVolumes: []
  featureGates: {}
etcd:
  extraArgs: []
  extraEnvs: []
  extraVolumes: []
  featureGates: {}
  dataDir: /var/lib/etcd
  serverCertSANs: []
  peerCertSANs: []
  snapshots:
    enabled: true
    schedule: 0 */12 * * *
    keep: 5
    maxAgeDays: 0
    directory: /var/lib/etcd-snapshots
    command: ''
    recipients: []
  defragmentation:
    enabled: true
    schedule: 45 * * * *
    minFreeMegabytes: 100
    minFreePercent: 45
loadBalancer:
  mode: local
  port: 8443
certificates:
  algorithm: ECDSA-P256
  serviceAccountAlgorithm: RSA-2048
  validityDays: 365
  caValidityDays: 3650
artifacts:
  imageRepository: registry.k8s.io
  versions: {}
  mirrors: {}
  locked: false
  delivery: auto
registries: []
featureGates: {}
kubelet: {}
kubeProxy: {}
dns:
  managed: true
  replicas: 2
  upstream: []
  extraCorefile: ''
  corefile: ''
networkPolicies:
  enforced: true
  whenDown: refuse
audit:
  policy: {}
  log:
    path: /var/log/kubernetes/audit/audit.log
    format: json
    maxAgeDays: 30
    maxBackups: 10
    maxSizeMegabytes: 100
admission:
  config: {}
oidc: []
containerd:
  noProxy: []
patches:
  inline: []
addons: {}
addonTemplates:
  inline: {}
node:
  labels: {}
  kubeletExtraArgs: []
pools: {}
ssh:
  options: {}
hosts: []
hooks: {}
