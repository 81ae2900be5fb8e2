# The journeys, by the name of their file without `test_`, in alphabetical order.
#   minutes  the duration on two cores, by which `tests/run --shard` balances the shards; for a core journey, half of
#            the time measured while two test runs shared two 2 GHz cores, and for the others an estimate
#   paths    prefixes of the source paths whose change makes `tests/run --changed` run the journey
#   core     whether `tests/run --core` runs it; together, these take at most four hours
#   default  whether plain `tests/run` runs it; `--changed` runs these for a source path that is not listed
adopt_and_restore: {minutes: 7, core: true, paths: [kubeboot/operations/adopt/, kubeboot/operations/backup/, kubeboot/operations/os/]}
adopt_customized: {minutes: 8, paths: [kubeboot/operations/adopt/, kubeboot/operations/upgrade/kept_containerd.py, kubeboot/components/runtime/kept_containerd/]}
adopt_ha: {minutes: 34, core: true, paths: [kubeboot/operations/adopt/stages.py, kubeboot/operations/adopt/plans.py, kubeboot/plans/pause.py]}
adopt_kubespray: {minutes: 7, paths: [kubeboot/operations/adopt/installers/]}
adopt_own_parts: {minutes: 8, paths: [kubeboot/operations/adopt/machine_checks.py, kubeboot/operations/adopt/rollback.py, kubeboot/operations/adopt/steps/]}
boot_unattended: {minutes: 6, paths: [kubeboot/operations/cloud_init/, kubeboot/operations/setup/second_cluster.py, kubeboot/host/callers.py, kubeboot/operations/setup/cluster_wait.py, kubeboot/components/node/first_boot.py, templates/first-boot/]}
bring_own_network: {minutes: 9, paths: [kubeboot/plans/node_settings.py, kubeboot/components/network/other_pod_network.py, kubeboot/preflight/load_balancer.py]}
change_and_repair: {minutes: 14, paths: [kubeboot/plans/revival.py, kubeboot/operations/up/revival.py, kubeboot/cluster/state/start_obstacles.py, kubeboot/engine/edits/, kubeboot/config/removals.py, kubeboot/operations/setup/joined_control_plane.py, kubeboot/components/node/removed_settings.py]}
change_pod_network: {minutes: 6, core: true, paths: [kubeboot/components/network/, kubeboot/operations/up/ipv6/, templates/flannel/, templates/firewall/restrict-ports.sh.j2, templates/kube-proxy/restore-packet-rules.sh]}
check_conformance: {minutes: 16, paths: [templates/network-policies/, templates/kube-proxy/, kubeboot/host/scripts.py, kubeboot/cli/sudo_paths.py, pyproject.toml]}
configure_cilium: {minutes: 26, paths: [kubeboot/cluster/cilium/, kubeboot/config/cilium, kubeboot/components/network/cilium, kubeboot/artifacts/tools.py, docs/pod-network.md, kubeboot/components/network/other_pod_network.py, vagrant/components/cilium/]}
continue_from_60451dfb: {minutes: 6, paths: [kubeboot/kube/records/, templates/keepalived/, docs/writing-addons.md, kubeboot/operations/addons/]}
continue_from_874e1e2c: {minutes: 6, core: true, paths: [kubeboot/cluster/machine/affiliation.py, kubeboot/components/backup/]}
continue_from_c72e09a: {minutes: 13, paths: [kubeboot/engine/journal.py, kubeboot/cluster/setup/existing_settings.py]}
continue_from_ce20b4fd: {minutes: 12, paths: [kubeboot/artifacts/lock.yaml, kubeboot/engine/edits/]}
continue_from_releases: {minutes: 25, core: true, paths: [kubeboot/migrations/, kubeboot/components/optional_addons/controller_move.py, kubeboot/operations/up/saved_identity.py, kubeboot/cli/cluster_files.py, kubeboot/config/new_cluster.py, kubeboot/config/existing_cluster.py]}
dedicate_machines: {minutes: 13, paths: [kubeboot/operations/up/, kubeboot/fleet/discovery/, kubeboot/fleet/runs/etcd.py]}
download_artifacts: {minutes: 7, core: true, paths: [kubeboot/artifacts/, kubeboot/host/downloads.py, kubeboot/fleet/runs/machine_downloads.py, kubeboot/fleet/runs/delivery.py, kubeboot/fleet/runs/transfers.py, kubeboot/cli/output/transfers.py]}
encrypt_traffic: {minutes: 9, core: true, paths: [kubeboot/operations/doctor/tunnel.py, kubeboot/components/network/backend_switch.py, kubeboot/components/network/wireguard.py, kubeboot/operations/up/network_switch/, templates/flannel/]}
follow_advice: {minutes: 15, paths: [kubeboot/operations/doctor/, kubeboot/cluster/state/]}
follow_manual: {minutes: 35, paths: [docs/quick-start.md, docs/add-machines.md, docs/publish.md, docs/repair.md, docs/remove.md]}
init_and_join: {minutes: 3, core: true, default: true, paths: [kubeboot/operations/setup/, kubeboot/cluster/setup/, kubeboot/operations/remove/, kubeboot/operations/support/, kubeboot/steps/, .ci/package, kubeboot/plans/new_machine.py, kubeboot/components/control_plane/controller_certificates.py, kubeboot/cli/preloading.py, .ci/build_hook.py]}
keep_applications: {minutes: 25, paths: [kubeboot/cluster/workloads/, kubeboot/components/workloads/, kubeboot/components/node/volumes.py, kubeboot/fleet/runs/disruptions.py, kubeboot/preflight/replacements.py]}
keep_site_in_git: {minutes: 16, core: true, paths: [docs/git.md, kubeboot/components/node/pool_, kubeboot/steps/pool_files.py, kubeboot/config/pools.py, kubeboot/config/complete.py, kubeboot/config/workstation_paths.py, kubeboot/operations/up/reviewed_plan.py, kubeboot/operations/up/version_change.py]}
lifecycle: {minutes: 4, core: true, default: true, paths: [kubeboot/fleet/, kubeboot/cluster/, kubeboot/operations/backup/, kubeboot/operations/up/, kubeboot/operations/upgrade/, kubeboot/components/control_plane/controller_certificates.py]}
make_release: {minutes: 2, core: true, paths: [.ci/release, .ci/packagelib/release.py, .ci/init-single, .ci/as-root]}
manage_fleet: {minutes: 5, core: true, default: true, paths: [kubeboot/cli/cluster_, kubeboot/operations/up/, kubeboot/operations/remove/, kubeboot/operations/remote/, kubeboot/operations/kubeconfig/, kubeboot/fleet/runs/, kubeboot/fleet/discovery/, kubeboot/inventory/, kubeboot/host/, kubeboot/components/etcd/, kubeboot/base/read_only.py, kubeboot/base/retries.py, kubeboot/plans/new_machine.py]}
manage_packages: {minutes: 5, paths: [kubeboot/host/package_managers/, kubeboot/host/os_updates.py, kubeboot/host/packages.py, kubeboot/host/distributions.py, kubeboot/steps/packages.py]}
move_machines: {minutes: 19, paths: [kubeboot/fleet/discovery/moved_together.py, kubeboot/fleet/runs/moves.py, kubeboot/operations/up/moved_members.py, kubeboot/cluster/setup/moved_machine.py, kubeboot/components/etcd/moved_members.py, kubeboot/operations/up/moved_member_plans.py]}
open_firewalls: {minutes: 6, core: true, paths: [kubeboot/operations/doctor/host_ports.py, kubeboot/components/network/firewall.py, kubeboot/components/load_balancer/haproxy_machine.py, kubeboot/preflight/firewalls.py, templates/firewall/]}
prepare_machines: {minutes: 9, paths: [kubeboot/cluster/setup/endpoint_network.py, kubeboot/cli/package_offer.py, kubeboot/components/network/docker_forwarding.py, templates/firewall/docker-forwarding.sh.j2, kubeboot/preflight/, kubeboot/cluster/setup/packages.py, kubeboot/operations/up/packages.py, kubeboot/host/packages.py, kubeboot/steps/packages.py, kubeboot/components/other_software/]}
programs: {minutes: 10, paths: [kubeboot/components/network/cilium_rights.py, kubeboot/config/cilium_precautions.py, kubeboot/kube/objects/grants.py, docs/writing-addons.md, kubeboot/operations/addons/for_git.py, kubeboot/components/optional_addons/field_managers.py, kubeboot/cluster/charts/, kubeboot/components/etcd/raft_snapshot.py, kubeboot/kube/bootstrap/, kubeboot/config/kubeadm/, templates/etcd/defragment.sh.j2, .ci/package]}
publish_site: {minutes: 15, paths: [docs/addons.md, templates/addons/cert-manager/, templates/addons/gateway/, templates/addons/metallb/]}
receive_alerts: {minutes: 18, paths: [templates/addons/victoria-metrics/, templates/certificates/expiry.sh]}
recover_etcd: {minutes: 18, core: true, paths: [kubeboot/cluster/state/, kubeboot/fleet/discovery/survey.py, kubeboot/operations/etcd/, kubeboot/cluster/protections/, kubeboot/components/etcd/, kubeboot/kube/etcd/, kubeboot/plans/etcd_plans.py, templates/etcd/data.sh]}
renew_credentials: {minutes: 6, core: true, paths: [kubeboot/components/credentials/, kubeboot/kube/bootstrap/, kubeboot/pki/, templates/certificates/, kubeboot/components/control_plane/controller_certificates.py]}
rent_servers: {minutes: 8, core: true, paths: [docs/publish.md, templates/addons/gateway/]}
repair_damage: {minutes: 30, paths: [kubeboot/cluster/state/, kubeboot/components/credentials/key_replacement.py, kubeboot/components/etcd/, kubeboot/fleet/runs/server_repairs.py]}
restore_backup: {minutes: 9, core: true, paths: [kubeboot/cluster/protections/, kubeboot/components/backup/, kubeboot/operations/backup/, kubeboot/operations/etcd/scheduled.py, kubeboot/components/etcd/snapshots.py, templates/etcd/]}
resume_runs: {minutes: 11, paths: [kubeboot/engine/, kubeboot/steps/, kubeboot/host/locks.py, kubeboot/plans/new_machine.py]}
resume_upgrade: {minutes: 7, core: true, paths: [kubeboot/plans/upgrade.py, kubeboot/components/upgrade/, kubeboot/operations/upgrade/upgrade_node.py]}
rotate_keys: {minutes: 11, core: true, paths: [kubeboot/components/rotation/, kubeboot/operations/certs/rotate/]}
run_dedicated_etcd: {minutes: 5, core: true, paths: [kubeboot/operations/etcd/member.py, kubeboot/cluster/etcd/, kubeboot/operations/remove/leave_cluster.py, kubeboot/components/etcd/etcd_machine.py, kubeboot/components/etcd/external_etcd.py, kubeboot/preflight/external_etcd.py]}
secure_cluster: {minutes: 4, core: true, paths: [kubeboot/operations/access/, kubeboot/components/network/network_policies.py, kubeboot/components/network/policy_gate.py, kubeboot/components/network/policy_labels.py, kubeboot/pki/, kubeboot/config/oidc.py, kubeboot/kube/clients/exec_plugin.py, templates/network-policies/, templates/security/]}
start_behind_nat: {minutes: 6, core: true, paths: [kubeboot/cli/address_run.py, kubeboot/cli/cluster_, kubeboot/fleet/access/cluster_probe.py, kubeboot/operations/up/saved_, kubeboot/fleet/access/api_address.py, kubeboot/fleet/discovery/from_addresses.py, kubeboot/base/read_only.py, kubeboot/base/retries.py, kubeboot/host/ssh/directories.py, kubeboot/host/ssh/many.py, .ci/build_hook.py]}
survive_failures: {minutes: 6, core: true, paths: [kubeboot/operations/remove/, kubeboot/components/load_balancer/, kubeboot/components/node/leave.py, kubeboot/components/etcd/learner.py, templates/haproxy/, templates/static-pods/]}
update_os: {minutes: 8, paths: [kubeboot/operations/os/, kubeboot/host/os_updates.py, kubeboot/host/sshd.py, templates/os/]}
upgrade_and_restore: {minutes: 5, paths: [kubeboot/operations/upgrade/, kubeboot/components/node/drain.py, kubeboot/preflight/evictions.py]}
upgrade_dedicated_machines: {minutes: 7, core: true, paths: [kubeboot/base/waiting.py, kubeboot/base/retries.py, kubeboot/operations/upgrade/stages.py, kubeboot/components/etcd/etcd_version.py]}
upgrade_from_oldest: {minutes: 35, paths: [kubeboot/operations/upgrade/kubelet_stops.py, kubeboot/config/etcd_flags.py, kubeboot/operations/adopt/steps/held_endpoints.py]}
upgrade_to_next: {minutes: 6, paths: [kubeboot/config/versions.py, kubeboot/artifacts/components-1.38.json]}
use_addons: {minutes: 10, paths: [templates/addons/, kubeboot/components/optional_addons/, kubeboot/cluster/charts/]}
use_cilium: {minutes: 55, paths: [templates/firewall/firewall.sh.j2, kubeboot/cluster/cilium/, kubeboot/components/network/cilium, vagrant/components/cilium/]}
use_ipv6: {minutes: 3, core: true, paths: [kubeboot/pki/addresses.py, kubeboot/components/node/kernel.py]}
use_own_runtime: {minutes: 6, core: true, paths: [kubeboot/components/runtime/external_runtime/, kubeboot/host/cri/, kubeboot/preflight/external_runtime.py]}
use_virtual_ip: {minutes: 4, core: true, paths: [kubeboot/components/load_balancer/, templates/haproxy/, templates/keepalived/]}
verify_cluster: {minutes: 20, paths: [kubeboot/operations/verify/, kubeboot/kube/clients/pod_exec.py, templates/verify/]}
