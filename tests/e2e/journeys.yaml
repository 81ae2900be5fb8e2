# The journeys, by the name of their file without `test_`, in alphabetical order.
#   minutes  the approximate duration on two cores, by which `tests/run --shard` balances the shards
#   paths    prefixes of the source paths whose change makes `tests/run --changed` run the journey
#   default  whether plain `tests/run` runs it; `--changed` runs these for a source path that is not listed
continue_from_60451dfb: {minutes: 4, paths: [kubeboot/kube/records/, templates/keepalived/]}
continue_from_874e1e2c: {minutes: 5, paths: [kubeboot/actions/machine/affiliation.py, kubeboot/components/backup/]}
continue_from_c72e09a: {minutes: 8, paths: [kubeboot/engine/journal.py, kubeboot/actions/setup/existing_settings.py]}
continue_from_ce20b4fd: {minutes: 11, paths: [kubeboot/artifacts/lock.yaml, kubeboot/engine/edits/]}
lifecycle: {minutes: 10, default: true, paths: [kubeboot/fleet/]}
programs: {minutes: 4, paths: [kubeboot/actions/charts/, .ci/package]}
update_os: {minutes: 8, paths: [kubeboot/fleet/maintenance/, kubeboot/plans/maintenance.py, kubeboot/host/os_updates.py, templates/os/]}
