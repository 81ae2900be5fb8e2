# The meanings in docs/errors.md; reasons.py checks that the source has exactly these reasons.
exitCodes:
  0: The command succeeded.
  1: A step or machine failed, a question was declined, a protection needs your decision, `plan` predicts a refusal, or `doctor` or `verify` found a fault.
  2: The command line is invalid, or lacks a consent.
  3: Preflight failed. Nothing was changed.
  4: The configuration is invalid. Nothing was changed.
  5: A machine or API is unreachable, or rejects the credentials.
  6: A wait timed out.
  7: Another run, cluster or unfinished change is in the way.
  10: "`plan` or `upgrade plan` found changes to make."
  130: Ctrl-C or SIGTERM interrupted the command.
reasons:
  Command line and configuration:
    KB_USAGE: An option is unknown, missing or conflicts with another, or its file cannot be read as text.
    KB_NOT_CONFIRMED: The command's question was declined or got no answer, so that change was not made.
    KB_CONFIG: The configuration is invalid.
    KB_PLAN: The saved plan is unusable, or [does not cover this run](git.md#what-a-plan-allows).
    KB_POOL: A machine names an unknown [pool](pools.md), or has a pool's name.
    KB_PATCH: A patch cannot be applied.
    KB_ADDON: An addon is unknown, invalid, required by another, [handed over](writing-addons.md#hand-an-addon-over), has volumes in use, or would give workers [a dangerous right](cilium.md#rights-on-workers).
    KB_ENDPOINT: The join address is invalid or has no port.
    KB_NODE_NAME: The machine's name is not a valid Node name.
    KB_NODE_ADDRESS: kubeboot cannot determine which address the Node should use.
    KB_TOKEN_FORMAT: The bootstrap token is malformed.
    KB_PIN_FORMAT: The CA hash is malformed.
    KB_CERTIFICATE_KEY: The certificate key is invalid, or not from the latest upload.
    KB_NO_ETCD_MACHINE: This is not a dedicated etcd machine.
    KB_ETCD_FILE: The file is not from `kubeboot etcd export`, or was exported for another purpose.
    KB_ANSIBLE: ansible-core is missing or does not start.
    KB_CLUSTER_FILE_EXISTS: "`cluster.yaml` does not match the given addresses."
    KB_NO_API_ACCESS: The cluster runs, but the workstation cannot reach its API.
    KB_INVENTORY: The list of machines, in `hosts` or an Ansible inventory, is unreadable or invalid, or lacks a machine that you named.
    KB_HOOK: A playbook in `hooks` has failed, or it or [one of its inputs](fleet.md#hooks) is missing.
    KB_FLEET_ROLE: The machines' roles contradict each other or the configuration.
    KB_FLEET_PART: "`down` was given only some of [the cluster's running machines](fleet.md#members)."
    KB_FLEET_SIZE: Other machines kept all SSH connections busy for 15 minutes.
    KB_FLEET_RECORD: The Secret `kube-system/kubeboot-fleet` or a Node's address is damaged or unsafe. **Find out who wrote it.** With `--from HOST`, it can also lack HOST.
    KB_CLUSTER_FILES: The ConfigMap `kube-system/kubeboot-config` refers to files on your workstation. **Find out who wrote it.**
    KB_WHICH_NODE: A name or a machine cannot be matched to exactly one member.
    KB_ETCD_SILENT: No dedicated etcd machine responds, or none has the cluster's data.
    KB_IMMUTABLE: The field [cannot be changed](changing.md#immutable-settings).
    KB_VERSION: The Kubernetes version is [unsupported](upgrade.md#supported-versions), or older than the cluster's. If an old snapshot has reverted the stored version, run `upgrade apply`.
    KB_ADOPTION: An [adoption](adopt.md) is in progress, or cannot be started or rolled back.
    KB_UPGRADE: An [upgrade](upgrade.md) is in progress, or there is none to roll back.
    KB_ROTATION: A [rotation](certificates.md#rotate-a-ca-or-key) is in progress, or cannot be started, for example without [all machines that it affects](fleet.md#members).
    KB_NETWORK_SWITCH: A [network switch](pod-network.md#switch-a-running-cluster) is unfinished, or cannot proceed.
    KB_IPV6: "[IPv6 is being added](pod-network.md#add-ipv6-to-a-running-cluster), or a Node cannot get a range."
    KB_NO_CONTROL_PLANE: The cluster's control planes do not respond, have lost their quorum, are empty, or are not listed.
    KB_KUBECONFIG: The kubeconfig is missing or unreadable.
    KB_CREDENTIAL_PLUGIN: The kubeconfig's `exec` failed, or may not run.
    KB_CREDENTIALS: The certificates or keys for the API or etcd are missing or unreadable.
    KB_OUTPUT: A file or stream cannot be written, or a secret would go to another user's file.
    KB_FAILPOINT: A test failure was injected.
  The machine:
    KB_PREFLIGHT: The machine failed [preflight](node.md#preflight), or has no [supported Python](install.md#which-python).
    KB_PACKAGES: The package manager failed, or a repository could not be refreshed. If an update has broken sshd, use the machine's console.
    KB_KUBELET_CHECKPOINT: A running kubelet would get other [CPU or memory manager settings](changing.md#cpu-and-memory-managers) without a drain.
    KB_KUBELET_FLAGS: The kubelet ignores `kubeadm-flags.env`, because of SELinux or an overriding file.
    KB_BLOCKED: You must remove an obstacle manually; the message identifies it.
    KB_NOT_CONVERGED: Another program reverted a change, or a service exited immediately.
    KB_POD_TRAFFIC: A pod on this Node [cannot reach another pod or DNS](pod-network.md#what-ready-means).
    KB_DECISION: All other work is done, but a protection [needs your decision](changing.md#decisions).
    KB_NOT_READY: An earlier step's result is missing.
    KB_DATA_LOCATION: Overwriting a [manual edit](changing.md#manual-edits), or a change of etcd's `wal-dir`, would orphan containers or data.
    KB_REBOOT: A machine did not return from a reboot.
    KB_COPY: "`cp` cannot read or write a file (try `--sudo`), or two sources have the same target."
    KB_COMMAND: A command failed on the machine.
    KB_DISK: A disk is full or read-only.
    KB_OCCUPIED: Another run or another cluster is using this machine.
    KB_DRILL: The machine runs a [restore drill](restore.md#test-a-backup). `kubeboot reset` removes it.
    KB_ENDPOINT_IN_USE: Other machines use only the server that would be removed, or cannot be checked. Run `kubeboot up` for them first.
    KB_KUBELET_VERSION: A running kubelet would get another minor version without a [drain](upgrade.md#resume-or-roll-back), or a server has a lower Kubernetes version than its cluster.
    KB_MEMBER: The machine already has another role in a cluster, or a [discovered machine](fleet.md#discovered-machines) has not proven its role.
    KB_TIMEOUT: A wait timed out.
    KB_INTERRUPTED: The command was interrupted.
    KB_MALFORMED: The named file of a machine cannot be interpreted. Correct it there.
    KB_JOURNAL: kubeboot's journal is damaged, so it cannot be undone completely. `up` drops the damaged lines.
    KB_FORMAT: A later kubeboot has written the cluster's or the machine's [state](install.md#formats). Install the version that the hint names.
    KB_ROLE: This cluster does not use dedicated load balancers.
    KB_RUNTIME: The [external runtime](software.md#other-container-runtimes) does not respond, cannot pull an image, or differs from the recorded one.
    KB_RESET_LEFT: A mount or open file prevented a removal.
    KB_UNMOUNT: A writable network or block volume [could not be unmounted](remove.md#volumes). The pods are stopped, but the Node is not deleted.
    KB_FAILED: A step failed for another reason.
    KB_LIMIT: The system ran out of memory, threads or file descriptors.
    KB_BUG: kubeboot has a bug. Please [report it](contributing.md#report-a-bug).
  Certificates:
    KB_ACCESS: The role, namespace or [personal kubeconfig](access.md) does not exist, or the role [could give root on a machine](access.md#pod-security).
    KB_PKI: A key is missing, or it and its certificate are mismatched or damaged.
    KB_KEYS_DIFFER: A machine's [shared key](repair.md#shared-keys) is damaged or outdated. `up` repairs it if a machine has a valid copy.
    KB_KEYS_DISPUTED: The machines have different shared keys, and nothing shows which is the cluster's. Choose with `up --keys-from`.
    KB_CA_DAMAGED: A CA file is damaged.
    KB_CA_KEY_MISSING: A CA's key is [not on this machine](certificates.md#keep-a-ca-key-offline). For a restore, pass `--ca-keys`.
    KB_CLUSTER_EXISTS: A cluster already runs with the prepared CA, or the user data is more than 24 hours old. [Join it instead](cloud-init.md#replace-a-control-plane).
    KB_RESTORE_UNFINISHED: "`restore` was interrupted before the machine had its keys and data."
    KB_OTHER_CLUSTER: Files, options or variables [name different clusters](fleet.md#choosing-the-cluster). Or a [machine](fleet.md#cluster-identity), key, CA or snapshot belongs to another cluster, or a restored copy would take its original's etcd or endpoint.
    KB_CERTIFICATE: A server's certificate has the wrong CA or name.
    KB_CERTIFICATE_DATES: A server's certificate has expired, or a clock is wrong.
    KB_TLS: The server does not use TLS.
    KB_CSR: No usable certificate was issued.
    KB_CSR_REFUSED: A certificate request was denied. See `kubectl get csr`.
    KB_NO_CERTIFICATES: The uploaded certificates are missing or expired.
  Joining and removing machines:
    KB_DISCOVERY_UNREACHABLE: Nothing responds at the join address.
    KB_DISCOVERY_NOT_KUBERNETES: The server is not a Kubernetes API server.
    KB_DISCOVERY_UNTRUSTED: The CA with the given hash did not sign the server's certificate. **The connection may be intercepted.**
    KB_DISCOVERY_CHANGED: The verified response differs from the first one. **The connection may be intercepted.**
    KB_DISCOVERY_FORBIDDEN: Anonymous clients cannot read cluster-info.
    KB_NO_CLUSTER_INFO: The ConfigMap cluster-info is missing or damaged.
    KB_CA_PIN_MISMATCH: The cluster's CA does not match the given hash.
    KB_TOKEN_UNKNOWN: The token is unknown or expired.
    KB_TOKEN_INVALID: The token's secret, after the dot, is wrong.
    KB_TOKEN_UNSIGNED: The token was not signed in time.
    KB_TOKEN_EXISTS: Another token has this id.
    KB_NO_TOKEN: The token does not exist.
    KB_NODE_NAME_TAKEN: Another Ready Node has this name, or a worker claims the Node of another machine.
    KB_DRAIN: Pods could not be evicted, usually because of a PodDisruptionBudget.
    KB_WORKLOAD: A workload did not recover after a machine, or another Node failed. See [applications](applications.md#if-a-workload-does-not-recover).
    KB_HEALTH_CHECK: A health check did not succeed, so the next machine was not changed; or the run lacks the command of [a pool's check](pools.md#maintenance).
    KB_VOLUMES_IN_USE: The machine being removed has a silent kubelet and attached volumes, but is still running.
    KB_LOCAL_VOLUMES: The machine being removed holds local volumes that are in use. If you accept their loss, the data stays on its disk.
    KB_NOT_KUBEBOOT: Another installer created this cluster, or kubeboot's records are missing. See [adoption](adopt.md).
    KB_CLUSTER_CONFIG: The stored configuration is lost, or from an incompatible kubeboot.
  The API and etcd:
    KB_API_UNAVAILABLE: The API server [does not respond](troubleshooting.md#the-api-is-unreachable).
    KB_API_REFUSED: The API server returned 401 or 403.
    KB_API: The API server or a webhook rejected a request.
    KB_ETCD: etcd rejected a request.
    KB_ETCD_UNAVAILABLE: etcd has no quorum. Start its members, or [recover](restore.md#recover-a-lost-quorum).
    KB_ETCD_QUORUM: The change would break etcd's quorum.
    KB_ETCD_UNHEALTHY: etcd accepts no new member while another is down.
    KB_ETCD_REMOVED: The local data belongs to a member that was removed, or dropped by a restore or recovery. For a dropped member, run `etcd set-aside` there, and then `up`.
    KB_ETCD_DISPUTED: The machines [hold different etcd clusters](repair.md#two-clusters). Reset none of them.
    KB_ETCD_UNREAD: "etcd is stopped, and a member that cannot be read [may hold a restore](repair.md#if-the-api-is-down). Or a member did not answer, and changed its file during every read: run the command again."
    KB_ETCD_DATA_MISSING: etcd's data is [lost, not mounted, or outdated](troubleshooting.md#etcd-waits-for-its-data).
    KB_ETCD_ADDRESS: Another etcd member, possibly switched off, has this address.
    KB_ETCD_DATA: The local data belongs to another etcd cluster or member.
    KB_NO_ETCD: This machine has no running etcd or no etcd data.
    KB_ETCD_HAS_QUORUM: etcd has a quorum and needs no recovery.
    KB_ETCD_ANSWERS: Another member still responds.
    KB_ETCD_ALONE: etcd has only one member, so quorum is not the problem.
    KB_ETCD_REPAIR: An etcd restore or recovery is unfinished.
    KB_BACKUP: The backup is damaged or incomplete, or would lack a key. Its keys may not fit a surviving etcd, or a [drill](restore.md#test-a-backup) cannot read an object.
    KB_BACKUP_KEY: The passphrase or key does not decrypt the backup.
    KB_SNAPSHOT: The file is not a complete etcd snapshot.
    KB_ENCRYPTION_KEY: The snapshot's Secrets need an earlier `encryption.yaml`.
    KB_SNAPSHOT_FAILED: A snapshot could not be saved or copied.
    KB_LEASE: Another machine is changing etcd's membership.
  SSH:
    KB_UNREACHABLE: A machine does not respond, or closed the connection.
    KB_AUTH: The login was rejected.
    KB_HOST_KEY: The [host key](fleet.md#ssh-connections) is unknown, changed or revoked.
    KB_SUDO: The user cannot become root, or sudo needs a password.
    KB_SSH_CONFIG: The SSH configuration has an invalid line or circular jump hosts.
    KB_FORWARDING: sshd forbids forwarding, and bash is not available as a fallback.
  Binaries and images:
    KB_ARTIFACT: A bundle, directory or lock is damaged, incomplete or for another version.
    KB_SIGNATURE: A [bundle's signature](offline.md#sign-a-bundle) is missing, invalid or from another key, or `ssh-keygen` cannot create or check it.
    KB_ADDON_IMAGES: Nodes lack [an addon's images](addons.md#without-a-registry).
    KB_DOWNLOAD: A download failed from every [source](offline.md).
    KB_CACHE: The download cache is unusable.
