"""The interface between the cluster and the links to the other servers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol


class Links(Protocol):
    """The connections to the other servers (`server.membership.links`)."""

    def send_query(self, member: int, payload: bytes) -> bool:
        """Sends a non-Raft message to a member. Returns False if there is no link."""

    def set_members(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Sets the members to connect to, and closes other links."""

    def is_linked(self, member: int) -> bool: ...
    def snapshot_progress(self, member: int) -> tuple[int, int] | None:
        """Returns (bytes received, total bytes) of a snapshot that is being sent to a member."""
