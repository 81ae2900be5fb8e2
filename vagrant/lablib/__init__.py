"""The lab: test machines for kubeboot, and the artifacts that they need."""
