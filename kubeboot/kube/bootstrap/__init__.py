"""What lets a machine join or keeps it out: tokens, discovery, uploaded certificates and RBAC."""
