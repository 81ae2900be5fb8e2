"""`kubeboot verify`: tests a cluster from inside pods on every Node. Start reading at `verification.py`."""
