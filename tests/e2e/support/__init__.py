"""Code and data that the journeys share. A test module imports no other test module."""
