"""The access to etcd that several commands need: the local member, and dedicated etcd machines."""
