apiVersion: audit.k8s.io/v1
kind: Policy
omitManagedFields: true
omitStages:
- RequestReceived
rules:
# Health checks and API discovery are not logged.
- level: None
  nonResourceURLs: ["/healthz*", "/livez*", "/readyz*", "/version", "/metrics", "/openapi/*", "/api*"]
# These make up most of a cluster's requests, and are irrelevant to an audit.
- level: None
  resources:
  - group: coordination.k8s.io
    resources: [leases]
  - group: ""
    resources: [events]
  - group: events.k8s.io
    resources: [events]
# Access to Secrets and tokens is logged, but never their content.
- level: Metadata
  resources:
  - group: ""
    resources: [secrets, serviceaccounts/token]
  - group: authentication.k8s.io
    resources: [tokenreviews]
# The reads and status reports of the cluster's own components.
- level: None
  users: ["system:apiserver", "system:kube-controller-manager", "system:kube-scheduler"]
  verbs: [get, list, watch]
- level: None
  userGroups: ["system:nodes", "system:serviceaccounts:kube-system", "system:serviceaccounts:kube-flannel"]
  verbs: [get, list, watch]
- level: None
  userGroups: ["system:nodes"]
  resources:
  - group: ""
    resources: [nodes/status, pods/status]
# Changes to permissions are logged with their content.
- level: Request
  verbs: [create, update, patch, delete, deletecollection]
  resources:
  - group: rbac.authorization.k8s.io
  - group: certificates.k8s.io
  - group: admissionregistration.k8s.io
- level: Metadata
