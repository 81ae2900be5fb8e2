"""The cluster configuration: its model, loading, merging and validation, and the supported versions."""
