"""`kubeboot certs renew` and `rotate-ca`. `certs status` prints what `components/credentials` reads."""
