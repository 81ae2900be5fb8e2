"""A fabric connection that uses one of kubeboot's sessions instead of logging in."""

from __future__ import annotations

import fabric
import paramiko


class SessionAdapter(fabric.Connection):  # type: ignore[misc]
    """fabric's own login would accept any host key, and read configuration files of its own."""

    _session: paramiko.Channel | None = None

    def __init__(self, session: paramiko.Channel) -> None:
        super().__init__("machine", config=fabric.Config(lazy=True))
        self._session = session

    def open(self) -> None:
        """The session is open already."""

    def create_session(self) -> paramiko.Channel | None:
        return self._session

    def sftp(self) -> paramiko.SFTPClient:
        """Return the client of the SFTP server that runs on the session."""
        client: paramiko.SFTPClient = self._sftp or paramiko.SFTPClient(self._session)  # type: ignore[has-type, arg-type]
        self._sftp = client
        return client
