# The cases of test_alerts.py. Each one changes or adds series of the healthy cluster, and lists all alerts besides
# the heartbeat that fire after `minutes` (by default 5), with their Node. Values are in promtool's notation, with four
# samples per minute. A series that vanishes ends with `stale`, as it does in VictoriaMetrics.
# `interval` is the time between two evaluations of the rules, and must divide `minutes`.
healthy:
  &kubelet up{job="control-plane",node="cp-1",etcd="stacked"}: 1x300
  &endpoint up{job="apiserver",instance="a"}: 1x300
  &api prober_probe_total{namespace="kube-system",result="successful",probe_type="Readiness",node="cp-1",container="kube-apiserver"}: 0+15x300
  &etcd prober_probe_total{namespace="kube-system",result="successful",probe_type="Readiness",node="cp-1",container="etcd"}: 0+15x300
  &scheduler prober_probe_total{namespace="kube-system",result="successful",probe_type="Readiness",node="cp-1",container="kube-scheduler"}: 0+15x300
  &manager prober_probe_total{namespace="kube-system",result="successful",probe_type="Liveness",node="cp-1",container="kube-controller-manager"}: 0+1x300
  kube_pod_info{uid="1",node="cp-1",created_by_kind="Node"}: 1x300
  kube_pod_container_info{uid="1",namespace="kube-system",container="kube-apiserver"}: 1x300
  &mirror kube_pod_status_ready{uid="1",condition="true"}: 1x300
  &size apiserver_storage_size_bytes{job="apiserver",instance="a",storage_cluster_id="etcd-0"}: 1600000000x300
  apiserver_request_sli_duration_seconds_count{instance="a"}: 0+100x300
  &fast apiserver_request_sli_duration_seconds_bucket{instance="a",le="1"}: 0+97x300
  &ready kube_node_status_condition{node="cp-1",condition="Ready",status="true"}: 1x300
  node_filesystem_size_bytes{node="cp-1",fstype="ext4"}: 100x300
  &disk node_filesystem_avail_bytes{node="cp-1",fstype="ext4"}: 11x300
  &ttl kubelet_certificate_manager_client_ttl_seconds{node="cp-1"}: 700000x300
  &expiry kubeboot_certificate_expiry_timestamp_seconds{node="cp-1",path="ca.crt"}: 2700000x300
  &lifetime kubeboot_certificate_lifetime_seconds{node="cp-1",path="ca.crt"}: 31536000x300
  &backup node_systemd_unit_state{node="cp-1",name="kubeboot-etcd-snapshot.service",state="failed"}: 0+0x300
  &timer node_systemd_timer_last_trigger_seconds{node="cp-1",name="kubeboot-etcd-snapshot.timer"}: 0+0x300
  &systemd node_scrape_collector_success{node="cp-1",collector="systemd"}: 1x300
  &restarts kube_pod_container_status_restarts_total{namespace="shop",pod="web"}: 5x300
  kubelet_volume_stats_capacity_bytes{namespace="shop"}: 100x300
  &volume kubelet_volume_stats_available_bytes{namespace="shop"}: 11x300
  envoy_cluster_upstream_rq_xx{envoy_cluster_name="web",envoy_response_code_class="2"}: 0+100x300
  &errors envoy_cluster_upstream_rq_xx{envoy_cluster_name="web",envoy_response_code_class="5"}: 0+4x300
  &days envoy_server_days_until_first_cert_expiring: 7x300
  &own up{job="own-rules",pod="own-rules-1"}: 1x300
  &loaded kube_pod_container_status_ready{namespace="monitoring",pod="own-rules-1"}: 1x300
  &running kube_pod_status_phase{namespace="monitoring",pod="own-rules-1",phase="Running"}: 1x300
  &evaluation vmalert_execution_errors_total{job="own-rules"}: 3x300

cases:
  a new cluster: {firing: []}
  a healthy cluster: {minutes: 70, firing: []}
  an API server vanishes with its endpoint and mirror pod:
    series: {*api : 0+15x8 stale, *endpoint : 1x8 stale, *mirror : 1x8 stale}
    firing: [ApiServerDown cp-1]
  an API server is frozen while its mirror pod looks ready:
    series: {*api : 0+15x8 120x20}
    firing: [ApiServerDown cp-1]
  an API server has been restarting for 90 seconds:
    series: {*api : 0+15x14 stale}
    firing: []
  an API server is repaired:
    series: {*api : _x16 0+15x8}
    firing: []
  etcd is live but not ready:
    series:
      *etcd : 120x20
      prober_probe_total{namespace="kube-system",result="successful",probe_type="Liveness",node="cp-1",container="etcd"}: 0+1x20
    firing: [EtcdMemberDown cp-1]
  the scheduler has no readiness probe:
    series:
      *scheduler : _
      prober_probe_total{namespace="kube-system",result="successful",probe_type="Liveness",node="cp-1",container="kube-scheduler"}: 0+1x20
    firing: []
  the scheduler has never started:
    series: {*scheduler : _}
    minutes: 70
    firing: [SchedulerDown cp-1]
  the controller manager fails its probes:
    series:
      *manager : 8x20
      prober_probe_total{namespace="kube-system",result="failed",probe_type="Liveness",node="cp-1",container="kube-controller-manager"}: 0+1x20
    firing: [ControllerManagerDown cp-1]
  another control plane is off:
    series: &lost
      up{job="control-plane",node="cp-2",etcd="stacked"}: 0x24 stale
      up{job="kubelet",node="cp-2"}: 0x24 stale
    firing: [ApiServerDown cp-2, EtcdMemberDown cp-2, SchedulerDown cp-2, ControllerManagerDown cp-2, TargetDown cp-2]
  its Node is removed: {series: *lost, minutes: 7, firing: []}
  a mirror pod is the evidence if the kubelet cannot be scraped:
    series: &unverified {*kubelet : 0+0x20, *api : _}
    firing: []
  that mirror pod is not ready:
    series: {<<: *unverified, *mirror : 0+0x20}
    firing: [ApiServerDown cp-1]
  that mirror pod is outdated because the only API server is down:
    series: {<<: *unverified, *endpoint : 0+0x20}
    firing: [ApiServerDown cp-1, TargetDown]
  an external etcd is healthy:
    series: &external {*kubelet : _, *etcd : _, 'up{job="control-plane",node="cp-1",etcd="external"}': 1x80}
    firing: []
  one of its three members is down:
    series: &missed {<<: *external, *size : 1x8 stale 1 1 stale 1 1 stale 1 1 stale 1x60}
    firing: [ExternalEtcdMemberDown]
  that member is replaced: {series: *missed, minutes: 15, firing: []}
  all of its members are down:
    series: {<<: *external, *size : _}
    firing: [ExternalEtcdMemberDown]
  an external etcd is not blamed for a dead API server:
    series: {<<: *external, *size : _, *api : _, *endpoint : 0+0x20}
    firing: [ApiServerDown cp-1, TargetDown]
  requests are slow: {series: {*fast : 0+90x60}, minutes: 12, firing: [ApiServerSlow]}
  etcd is nearly full: {series: {*size : 1800000000x20}, firing: [EtcdFull]}
  a Node is not ready: {series: {*ready : 0+0x30}, minutes: 6, firing: [NodeNotReady cp-1]}
  a disk is nearly full: {series: {*disk : 9x30}, minutes: 6, firing: [DiskFull cp-1]}
  a kubelet does not renew its certificate: {series: {*ttl : 600000x300}, minutes: 62, firing: [CertificateEnds cp-1]}
  a certificate expires in 29 days: {series: {*expiry : 2505600x20}, firing: [ControlPlaneCertificateEnds cp-1]}
  a short-lived certificate is not due yet: {series: {*expiry : 300000x20, *lifetime : 864000x20}, firing: []}
  a backup has just failed: {series: {*backup : 0x16 1x4}, firing: [BackupFailed cp-1]}
  a failed backup also raises the general alert:
    series: {*backup : 1x30}
    minutes: 6
    firing: [BackupFailed cp-1, ServiceFailed cp-1]
  the snapshot timer has stopped: # The other series have ended by then.
    series: {*timer : _x8640 1x20}
    minutes: 2162
    interval: 46m
    firing: [SnapshotOld cp-1, MetricsMissing]
  systemd cannot be read: {series: {*systemd : 0+0x60}, minutes: 11, firing: [SystemdUnreadable cp-1]}
  a pod starts to crash: {series: {*restarts : 0 1 2 2 3x4 4x20}, firing: [CrashLoop]}
  a pod restarts at the longest back-off:
    series: {*restarts : 9x20 10x20 11x20 12x20 13x20 14x20}
    minutes: 31
    firing: [CrashLoop]
  a volume is nearly full: {series: {*volume : 9x30}, minutes: 6, firing: [VolumeFull]}
  a Service fails: {series: {*errors : 0+10x30}, minutes: 7, firing: [GatewayErrors]}
  a certificate of the gateway expires: {series: {*days : 6x300}, minutes: 62, firing: [GatewayCertificateEnds]}
  the store stops accepting samples:
    series: {*kubelet : 1x4, *api : 0+15x4, *etcd : 0+15x4}
    firing: [MetricsMissing]
  kube-state-metrics is down:
    series: {'up{job="kube-state-metrics"}': 0+0x20, *mirror : _, *ready : _}
    firing: [TargetDown]
  an own rule is invalid: {series: {*own : 0+0x20}, firing: [OwnRulesFailing]}
  an invalid own rule terminates the container, which then is no target:
    series: {*own : 0+0x3 stale, *loaded : 0+0x20}
    firing: [OwnRulesFailing]
  a shutdown left a failed pod of the own rules:
    series: {*loaded : 0+0x20, *running : 0+0x20}
    firing: []
  an own rule fails at each evaluation: {series: {*evaluation : 0+1x20}, firing: [OwnRulesFailing]}
