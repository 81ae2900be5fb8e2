"""A process that acquires a machine's lock as kubeboot does. Tests run two such processes concurrently."""

from __future__ import annotations

import sys

from kubeboot.base import errors
from kubeboot.cluster.machine.run_plan import describe_lock_holder
from kubeboot.host.local import LocalHost


def main(path: str) -> None:
    """For each line on stdin, try to acquire the lock, print the result, and hold it until the next line."""
    host = LocalHost("m")
    while sys.stdin.readline():
        try:
            with host.lock(path, describe_lock_holder("init")):
                host.describe_lock_holder(path, "at step kubelet/config")
                print("ran", flush=True)
                sys.stdin.readline()
        except errors.Occupied as error:
            print(error.exit_code, error.message, flush=True)
            sys.stdin.readline()
        print("left", flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
