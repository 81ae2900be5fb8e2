"""`kubeboot support`: one archive with a machine's logs, versions and states, and no secrets."""
