"""A Hypothesis state machine that runs commands on two simulated clusters.

After each command, it checks that:

* the other cluster and the operator's files are untouched;
* a refusal changed nothing, and a success leaves an empty plan, unless the command covers only part of the
  cluster;
* the dry run showed every restart, eviction and reboot;
* revoked access returns only after a warning;
* pods reach each other through the configured tunnel;
* Secrets can be decrypted, and quorum and the version skew policy held.

A failure prints its commands, and how to repeat it.
"""
