"""The last check of a changing command: a pod on each Node reaches another pod and the cluster DNS."""
