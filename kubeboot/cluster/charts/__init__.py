"""Converts a Helm chart to an addon, for `kubeboot addon import` and for Cilium."""
