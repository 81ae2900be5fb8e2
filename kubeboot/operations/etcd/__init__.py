"""The `kubeboot etcd` commands: status, snapshots, repair, and dedicated etcd machines."""
