"""Random sequences of real commands on simulated clusters, judged by a model of what was requested.

| module | question |
|---|---|
| `sites`, `estate` | Which machines and clusters exist? |
| `rules`, `operator`, `sequence` | What does the operator do, and which accidents happen? |
| `commands`, `invocation` | What does a command ask for, and how is it typed? |
| `facts`, `truth` | Which members, settings, access and objects should a cluster have? |
| `comparison` | Do the machines have them? |
| `obstacles` | Must the command succeed or be refused, and does its error name the true cause? |
| `invariants` | Did it harm anything, or surprise someone who had read its dry run? |
| `applications` | Did the user's applications lose more than one replica, or stay behind? |
| `output`, `hints` | Did it say what it should, and does its advice work? |
| `session` | It asks these questions for each command, and lets one of its requests fail. |
| `maintenance`, `happenings`, `timeline` | What happens to applications during one generated maintenance? |
| `replicas`, `shares` | Which replicas really serve, and does the one rule hold at each disruption? |
| `planted` | Would the model notice a bug? |

A failure prints its commands, and how to repeat it.
"""
