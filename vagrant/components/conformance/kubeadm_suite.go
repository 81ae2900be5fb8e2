//go:build tools

// The tests build kubeadm's suite with `go test -c`. This import keeps `go mod tidy` from removing its checksums.
package main

import _ "k8s.io/kubernetes/test/e2e_kubeadm"
