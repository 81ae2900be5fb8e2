"""The installers that drive kubeadm: how each is recognised, and the layouts that they leave."""
