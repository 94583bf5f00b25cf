"""What the operations of one client share. Threads use it without a lock: a lost update only repeats some work."""

import secrets
from collections.abc import Callable
from math import inf
from typing import Any, Final

from rethinkdb.ast import DB

from rewinddb.client.settings import Address, Settings

CLOCK_LIFETIME_S: Final = 600.0
REFUSAL_LIFETIME_S: Final = 10.0  # an upgrade or a cutover gives a cluster the option, often on the same connection


class Session:
    """The current member, the server's clock, and the run options that the server has refused.

    Attributes:
        clock: returns monotonic seconds.
        generation: counts the moves to another member. A connection takes new queries only during its own generation.
    """

    def __init__(self, settings: Settings, clock: Callable[[], float]) -> None:
        self.settings = settings
        self.clock = clock
        self.default_options: dict[str, Any] = {"db": [DB.term_type, [settings.db]]} if settings.db else {}
        self.is_closed = False
        self.generation = secrets.randbelow(len(settings.addresses))  # spreads clients over the members
        self._server_clock = (0.0, -inf)  # its offset from `clock`, and until when that is used
        self._refused_until: dict[str, float] = {}

    def address(self, generation: int) -> Address:
        return self.settings.addresses[generation % len(self.settings.addresses)]

    def leave(self, generation: int) -> None:
        """Moves on to the next member, once, however many operations see the same failure."""
        if generation == self.generation:
            self.generation = generation + 1

    def server_time(self) -> float | None:
        """Returns Unix seconds by the server's clock, or None if that must be read first."""
        now, (offset_s, valid_until) = self.clock(), self._server_clock
        return now + offset_s if now < valid_until else None

    def set_server_time(self, seconds: float, read_at: float) -> None:
        self._server_clock = (seconds - read_at, self.clock() + CLOCK_LIFETIME_S)

    def forget_server_time(self) -> None:
        self._server_clock = (0.0, -inf)

    def accepts(self, option: str) -> bool:
        return option not in self._refused_until or self.clock() > self._refused_until[option]

    def note_refusal(self, option: str) -> None:
        self._refused_until[option] = self.clock() + REFUSAL_LIFETIME_S
