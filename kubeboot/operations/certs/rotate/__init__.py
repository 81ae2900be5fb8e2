"""`kubeboot certs rotate-ca`: rotates one of the cluster's CAs or keys."""
