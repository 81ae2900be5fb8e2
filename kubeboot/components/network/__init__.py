"""The pod network, Services, cluster DNS, NetworkPolicies and host firewalls."""
