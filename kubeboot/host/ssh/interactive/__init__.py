"""Interactive terminals and file transfers, run by fabric over kubeboot's verified connection."""
