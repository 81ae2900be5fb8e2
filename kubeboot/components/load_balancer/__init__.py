"""haproxy in front of the API servers, and keepalived for the virtual IP."""
