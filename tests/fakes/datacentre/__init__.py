"""Many in-memory machines on one network, on which kubeboot's real command lines run. See `centre.py`."""
