"""The set of running readers, with aggregate connection and query counts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from rewinddb.server.readers.channel import Kind
from rewinddb.server.readers.running import RunningReader


class RunningReaders:
    """The readers in start order. Implements `OtherClients` for the server's `Clients`."""

    def __init__(self) -> None:
        self._readers: list[RunningReader] = []
        self._queries_before = 0  # total of readers that have exited

    def __iter__(self) -> Iterator[RunningReader]:
        return iter(self._readers.copy())

    def __len__(self) -> int:
        return len(self._readers)

    def add(self, reader: RunningReader) -> None:
        self._readers.append(reader)

    def remove(self, reader: RunningReader) -> None:
        """Removes a reader that has ended, keeping its query count."""
        self._readers.remove(reader)
        self._queries_before += reader.status.queries_total

    def tell(self, kind: Kind, body: Any) -> None:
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
        return self._queries_before + sum(reader.status.queries_total for reader in self._readers)

    @property
    def users(self) -> Counter[str]:
        """How many connections each user has in readers."""
        return sum((Counter(reader.status.users) for reader in self._readers), Counter())
