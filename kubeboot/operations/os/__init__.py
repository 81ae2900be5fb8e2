"""`kubeboot os upgrade` and `os reboot`: operating system maintenance while the cluster keeps running."""
