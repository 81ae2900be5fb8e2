"""The etcd client, the membership lock, and readers of etcd's files."""
