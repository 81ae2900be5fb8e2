"""`kubeboot cloud-init`: the credentials and user data for machines that boot unattended."""
