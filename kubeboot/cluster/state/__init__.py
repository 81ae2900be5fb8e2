"""What state a cluster is in, and how it is repaired, judged by the files of all of its machines."""
