"""The steps that rotate a CA, the ServiceAccount key or the encryption key."""
