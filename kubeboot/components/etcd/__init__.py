"""etcd on control planes and on dedicated etcd machines: members, snapshots and repair."""
