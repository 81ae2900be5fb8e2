"""The places in kubeadm's layout that several parts of kubeboot use. A component names its own files."""

KUBERNETES_DIR = "/etc/kubernetes"
MANIFEST_DIR = f"{KUBERNETES_DIR}/manifests"
PKI_DIR = f"{KUBERNETES_DIR}/pki"
ADMIN_CONF = f"{KUBERNETES_DIR}/admin.conf"
SUPER_ADMIN_CONF = f"{KUBERNETES_DIR}/super-admin.conf"
KUBELET_CONF = f"{KUBERNETES_DIR}/kubelet.conf"
POOL_RECORD = f"{KUBERNETES_DIR}/kubeboot-pools.json"

KUBELET_DIR = "/var/lib/kubelet"
KUBELET_PODS_DIR = f"{KUBELET_DIR}/pods"
KUBELET_PKI_DIR = f"{KUBELET_DIR}/pki"
KUBELET_CLIENT_CERTIFICATE = f"{KUBELET_PKI_DIR}/kubelet-client-current.pem"
