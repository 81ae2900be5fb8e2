"""The client of the Kubernetes API, its HTTP transport, port forwarding and DNS queries."""
