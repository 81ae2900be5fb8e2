"""The applications on a cluster: their pods, where these can run, and whether they have recovered."""
