"""A state machine from which base backups are taken."""

import random
from pathlib import Path

import pytest

from rewinddb.backup.images.capture import capture
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, CaptureRequest, SliceName, encode_segment
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Effect, Kind, encode
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.state_hash import state_hash


class Server:
    """A state machine and its log."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.machine = Machine(RocksEngine(folder / "rows", RocksSettings()))
        self.log: list[tuple[int, int, int, bytes]] = []
        self.hashes: dict[int, str] = {}

    def write(self, *effects: Effect) -> None:
        index = len(self.log) + 1
        payload = encode(list(effects), index * 1000)
        self.log.append((index, 1, 0, payload))
        self.machine.apply([(index, payload)])
        self.hashes[index] = state_hash(self.machine.store)

    def image(self, vault: Vault, name: str, *selection: str) -> None:
        place = self.folder / f"checkpoint-{name}"
        index = self.machine.checkpoint(place)
        with CheckpointReader(place) as image:
            capture(image, vault, CaptureRequest(name, "c1", 1, index * 1000, "test", selection), lambda *_: None)

    def ship(self, vault: Vault, first: int, last: int) -> None:
        part = SliceName(first, last, first * 1000, last * 1000)
        vault.put(part.name, encode_segment(ArchivedSegment("c1", self.log[first - 1 : last])))


@pytest.fixture
def server(tmp_path: Path) -> Server:
    server = Server(tmp_path)
    rng = random.Random(7)
    server.write((int(Kind.CREATE_DATABASE), "d1", "shop"))
    for table_id in (1, 2):
        server.write((int(Kind.CREATE_TABLE), table_id, f"t{table_id}", "d1", f"table{table_id}", "id", {}))
    for at in range(60):
        key = b"N%04d" % rng.randrange(30)
        table_id = rng.choice((1, 2))
        if rng.random() < 0.3:
            server.write((DELETE_ROW, table_id, key))
        else:
            server.write((PUT_ROW, table_id, key, b'{"at":%d}' % at))
    return server
