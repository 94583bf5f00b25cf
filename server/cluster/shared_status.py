"""Broadcasts monitoring data by subject to the other members every second, in addition to `member_status`.

A member reports only what it knows first-hand. Stale reports are ignored.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from rewinddb.model.clocks import MonotonicClock
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.control_messages import KIND_BYTES, Control
from rewinddb.server.cluster.member_status import STATUS_TTL_S


class SharedStatus:
    """Publishes this member's values and holds those of the others. `seconds` is a monotonic clock."""

    def __init__(self, links: Cluster, seconds: MonotonicClock) -> None:
        self._links = links
        self._seconds = seconds
        self._subjects: dict[str, Callable[[], Any]] = {}
        self._received: dict[int, tuple[float, dict[str, Any]]] = {}
        links.add_handler(Control.SHARED_STATUS, self._on_message)

    def publish(self, subject: str, values: Callable[[], Any]) -> None:
        """Sends `values()`, which MessagePack must be able to encode, to the other members on every tick."""
        self._subjects[subject] = values

    def tick(self) -> None:
        """Called once per second."""
        others = [member for member in self._links.members if member != self._links.member_id]
        if others:
            message = Control.SHARED_STATUS + msgspec.msgpack.encode(
                {name: values() for name, values in self._subjects.items()}
            )
            for member in others:
                self._links.send(member, message)

    def of(self, member: int, subject: str) -> Any:
        """Returns a member's recent value for a subject, or None."""
        received_s, values = self._received.get(member, (0.0, {}))
        return values.get(subject) if values and self._seconds() - received_s <= STATUS_TTL_S else None

    def all_of(self, subject: str) -> dict[int, tuple[float, Any]]:
        """Returns all recent values for a subject: member -> (age in seconds, value)."""
        now_s = self._seconds()
        return {
            member: (now_s - received_s, values[subject])
            for member, (received_s, values) in self._received.items()
            if subject in values and now_s - received_s <= STATUS_TTL_S
        }

    def max_delay_s(self, member: int) -> float:
        """Returns how long a member's last report may have been on its way."""
        return self._links.delays.last_s(member)

    def _on_message(self, member: int, message: bytes) -> None:
        values = msgspec.msgpack.decode(message[KIND_BYTES:], type=dict[str, Any])
        self._received[member] = (self._seconds(), values)
