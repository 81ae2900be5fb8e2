"""What several commands share about a cluster and its machines, whether they run locally or over SSH."""
