"""Brings a reader's catalog up to date before a login (see `proxy/logins`)."""

from itertools import count

from rewinddb.proxy.logins import OnConfirmed
from rewinddb.server.readers.channel import MessageKind, ReaderChannel
from rewinddb.server.readers.data import ReaderData


class ServerConfirmation:
    """Implements `CatalogConfirmation` for a reader. Without the leader's lease, the server has to confirm."""

    def __init__(self, data: ReaderData, channel: ReaderChannel) -> None:
        self._data = data
        self._channel = channel
        self._numbers = count()
        self._waiting: dict[int, OnConfirmed] = {}

    def is_current(self) -> bool:
        self._data.catch_up()
        return self._data.can_read()

    def confirm(self, done: OnConfirmed) -> None:
        number = next(self._numbers)
        if self._channel.send(MessageKind.CONFIRM, number):
            self._waiting[number] = done
        else:
            done(False)  # noqa: FBT003

    def has_known_leader(self) -> bool:
        """A server passes new connections to its readers only while it leads."""
        return True

    def on_confirmed(self, number: int, is_confirmed: bool, applied_index: int) -> None:
        """Handles the server's response."""
        self._data.catch_up()
        self._waiting.pop(number)(is_confirmed and self._data.applied_index >= applied_index)
