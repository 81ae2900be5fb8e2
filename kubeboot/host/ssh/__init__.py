"""Access to a machine over SSH: configuration, login, sessions and commands."""

import importlib
import sys

# paramiko tries to import invoke, which takes longer than paramiko itself. It needs it only for `Match exec`,
# which `client_config` leaves to OpenSSH if that is installed.
if "invoke" not in sys.modules:
    sys.modules["invoke"] = None  # type: ignore[assignment]
    try:
        importlib.import_module("paramiko")
    finally:
        del sys.modules["invoke"]
