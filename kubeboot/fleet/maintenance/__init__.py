"""`kubeboot os upgrade` and `os reboot`: operating systems are maintained while the cluster works."""
