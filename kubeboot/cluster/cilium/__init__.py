"""Cilium as a pod network: the rendering of its chart, with its certificates, images and rights."""
