"""A simulated network that drops, duplicates, delays and reorders messages, and supports one-way partitions."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from rewinddb.consensus.messages import Message, decode_message, encode_message
from tests.sim.world import World


@dataclass(slots=True)
class NetworkConditions:
    """The current fault rates. Delays are in seconds."""

    loss: float = 0.0
    repeat: float = 0.0
    delay_min: float = 0.0005
    delay_max: float = 0.005
    late: float = 0.0
    """The fraction of messages that take up to `late_max` instead."""
    late_max: float = 1.0


class Network:
    """Delivers messages through the real codec."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.weather = NetworkConditions()
        self.cut: set[tuple[int, int]] = set()
        """The (from, to) pairs that are disconnected."""
        self.deliver: Callable[[int, Message], None] = lambda _to, _message: None
        self.was_lost: Callable[[Message], None] = lambda _message: None
        self.sent = self.lost = 0

    def send(self, message: Message) -> None:
        """Sends or drops a message."""
        self.sent += 1
        weather, world = self.weather, self._world
        if (message.sender, message.to) in self.cut or world.chance(weather.loss):
            self.lost += 1
            self.was_lost(message)
            return
        data = encode_message(message)
        for _ in range(2 if world.chance(weather.repeat) else 1):
            if world.chance(weather.late):
                delay = world.rng.uniform(0, weather.late_max)
            else:
                delay = world.rng.uniform(weather.delay_min, weather.delay_max)
            world.after(delay, self._arrive, message.sender, message.to, data)

    def _arrive(self, sender: int, to: int, data: bytes) -> None:
        message = decode_message(data)
        if (sender, to) in self.cut:
            self.lost += 1
            self.was_lost(message)
        else:
            self.deliver(to, message)

    def split(self, first: Iterable[int], second: Iterable[int], one_way: bool = False) -> None:
        """Partitions two sides. With `one_way`, messages still pass from the second to the first."""
        for one in first:
            for other in second:
                self.cut.add((one, other))
                if not one_way:
                    self.cut.add((other, one))

    def heal(self) -> None:
        """Removes all partitions."""
        self.cut.clear()
