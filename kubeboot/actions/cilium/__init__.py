"""Cilium as a pod network: the rendering of its chart, and its values for Helm."""
