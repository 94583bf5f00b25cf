"""A log for `SmallWorld` that records its entries."""

from typing import Any

from rewinddb.model.log.effect import decode_stored
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.storage.machine import Machine
from tests.memory_engine import MemoryEngine
from tests.reql.conftest import InstantLog


class RecordingLog(InstantLog):
    """`entries` holds (log index, effects as decoded from their stored form)."""

    def __init__(self) -> None:
        super().__init__(Machine(MemoryEngine(), index_function))
        self.entries: list[tuple[int, list[Any]]] = []

    def propose(self, payload: bytes) -> tuple[int, int]:
        position = super().propose(payload)
        self.entries.append((position[0], decode_stored(payload).effects))
        return position
