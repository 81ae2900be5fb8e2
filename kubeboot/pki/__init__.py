"""Keys, certificates, kubeconfigs and tokens, without any access to a machine."""

import warnings

warnings.filterwarnings("ignore", "Attribute's length must be >= 1 and <= 64", UserWarning)
"""cryptography warns about common names longer than 64 characters, which are valid for Nodes."""
