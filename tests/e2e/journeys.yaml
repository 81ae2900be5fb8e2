# The journeys, by the name of their file without `test_`, in alphabetical order.
#   minutes  the approximate duration on two cores, by which `tests/run --shard` balances the shards
#   paths    prefixes of the source paths whose change makes `tests/run --changed` run the journey
#   default  whether plain `tests/run` runs it; `--changed` runs these for a source path that is not listed
lifecycle: {minutes: 10, default: true, paths: [kubeboot/fleet/]}
programs: {minutes: 4, paths: [kubeboot/actions/charts/, .ci/package]}
update_os: {minutes: 8, paths: [kubeboot/fleet/maintenance/, kubeboot/plans/maintenance.py, kubeboot/host/os_updates.py, templates/os/]}
