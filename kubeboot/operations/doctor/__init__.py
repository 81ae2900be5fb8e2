"""`kubeboot doctor`: finds what is wrong with this machine and its cluster, and how to fix it."""
