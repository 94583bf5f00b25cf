"""The set of running readers, with aggregate connection and query counts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from rewinddb.server.readers.channel import MessageKind
from rewinddb.server.readers.reader_handle import ReaderHandle


class ReaderSet:
    """The readers in start order. Implements `PeerProcessClients` for the server's `Clients`."""

    def __init__(self) -> None:
        self._readers: list[ReaderHandle] = []
        self._exited_queries_total = 0  # total of readers that have exited

    def __iter__(self) -> Iterator[ReaderHandle]:
        return iter(self._readers.copy())

    def __len__(self) -> int:
        return len(self._readers)

    def add(self, reader: ReaderHandle) -> None:
        self._readers.append(reader)

    def remove(self, reader: ReaderHandle) -> None:
        """Removes a reader that has ended, keeping its query count."""
        self._readers.remove(reader)
        self._exited_queries_total += reader.status.queries_total

    def broadcast(self, kind: MessageKind, body: Any) -> None:
        """Broadcasts a message to all readers."""
        for reader in self._readers:
            reader.channel.send(kind, body)

    @property
    def connection_count(self) -> int:
        return sum(reader.connection_count for reader in self._readers)

    @property
    def active(self) -> int:
        return sum(reader.status.active for reader in self._readers)

    @property
    def queries_total(self) -> int:
        return self._exited_queries_total + sum(reader.status.queries_total for reader in self._readers)

    @property
    def users(self) -> Counter[str]:
        """How many connections each user has in readers."""
        return sum((Counter(reader.status.users) for reader in self._readers), Counter())
