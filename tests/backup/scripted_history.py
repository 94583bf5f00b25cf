"""A short history that a test writes entry by entry, and distributes over a vault and a local log.

It is deterministic and runs no storage engine, so a test can cover many cases.
"""

from collections.abc import Iterable
from copy import replace
from itertools import count
from pathlib import Path
from typing import Any

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.restore.chunk_transfer import ChunkReady, ChunksTaken, chunk_file
from rewinddb.backup.vaults.format import manifest
from rewinddb.backup.vaults.format.manifest import (
    ArchivedSegment,
    ImageBlock,
    ImageManifest,
    SliceName,
    TableImage,
    encode_segment,
)
from rewinddb.backup.vaults.format.sealing import content_hash
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, EntryKind, Snapshot
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, Kind, decode, encode
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.log.packed_rows import decode_rows, encode_rows, pack_rows
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.messages import Event
from rewinddb.storage.bulk_load import BulkLoad
from rewinddb.storage.catalog_documents import creation_effects
from tests.backup.history_requests import as_json, log_info
from tests.backup.random_history import CLUSTER, SETTINGS, Rows
from tests.backup.vault_kit import OfflineVault
from tests.windowed_marks import WindowedMarks

HIDDEN = f"{SCRATCH_UUID}1"  # the scratch database of an unfinished restore
HIDE: Effect = (int(Kind.CREATE_DATABASE), HIDDEN, f"{SCRATCH_NAME}1")

_numbers = count()


def row_of(number: int, value: Any = 0) -> bytes:
    return f'{{"id":{number},"v":{value}}}'.encode()


def put_row(table_id: int, number: int, value: Any = 0) -> Effect:
    return (PUT_ROW, table_id, primary_key_bytes(number), row_of(number, value))


def delete_row(table_id: int, number: int) -> Effect:
    return (DELETE_ROW, table_id, primary_key_bytes(number))


def put_packed(table_id: int, *numbers: int) -> Effect:
    return (PUT_ROWS, table_id, pack_rows(list(map(primary_key_bytes, numbers)), list(map(row_of, numbers))))


def make_table(table_id: int, name: str, database: str = "d") -> Effect:
    return (int(Kind.CREATE_TABLE), table_id, f"t{table_id}", database, name, "id", {})


def drop_table(table_id: int) -> Effect:
    return (int(Kind.DROP_TABLE), table_id)


def rename_table(table_id: int, name: str, database: str = "d") -> Effect:
    return (int(Kind.ALTER_TABLE), table_id, {"name": name, "database": database})


def second(number: float) -> str:
    """Formats seconds since the epoch."""
    return format_time(round(number * 1000))


class ScriptedHistory:
    """Entry 1 creates `shop.orders` (1) and `shop.notes` (2). An entry's time is its index in s, plus `later_ms`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder / f"past{next(_numbers)}"
        self.vault = OfflineVault(f"memory://{self.folder}")
        self.log: list[tuple[int, int, int, bytes]] = []
        self.times = [0]  # by log index; an entry without a timestamp has its predecessor's
        self.cluster_id = CLUSTER
        self.raft_term = 1
        self.later_ms = 0
        self.marks = WindowedMarks()
        self.write((int(Kind.CREATE_DATABASE), "d", "shop"), make_table(1, "orders"), make_table(2, "notes"))

    @property
    def last_index(self) -> int:
        return len(self.log)

    def write(self, *effects: Effect) -> int:
        """Appends an entry; without effects, that of a new leader."""
        index = self.last_index + 1
        self.times.append(index * 1000 + self.later_ms if effects else self.times[-1])
        self.log.append((index, self.raft_term, 0, encode(list(effects), self.times[-1]) if effects else b""))
        return index

    def write_members(self) -> int:
        """Appends a membership change."""
        index = self.write()
        self.log[-1] = (index, self.raft_term, int(EntryKind.CONF_CHANGE), b"no effects")
        return index

    def by(self, query: WritingQuery, first: Effect, *others: Effect, new: int = 0) -> int:
        """Appends an entry with rows of a query, `new` of which are inserts."""
        mark = self.marks.mark(query, new)
        query.began(self.last_index + 1, 0)
        return self.write((*first, mark), *others)

    def fill(self, last_index: int) -> ScriptedHistory:
        """Appends entries up to `last_index`. Each writes its index into order 1."""
        while self.last_index < last_index:
            self.write(put_row(1, 1, self.last_index + 1))
        return self

    def state(self, index: int) -> tuple[Catalog, dict[int, Rows]]:
        """Returns the catalog and the rows after an entry."""
        catalog, rows = Catalog(), {}
        for _, _, kind, payload in self.log[:index]:
            for effect in decode(payload).effects if payload and not kind else ():
                if effect[0] == PUT_ROW:
                    rows.setdefault(effect[1], {})[effect[2]] = effect[3]
                elif effect[0] == DELETE_ROW:
                    rows.get(effect[1], {}).pop(effect[2], None)
                else:
                    catalog.apply(effect)
        return catalog, {table_id: dict(sorted(rows.get(table_id, {}).items())) for table_id in sorted(catalog.tables)}

    # -- the vault

    def image(self, index: int, *selection: str, block_rows: int = 100) -> ImageManifest:
        """Stores a base backup of the state after an entry. `selection` has "db.table" names."""
        (catalog, rows), name = self.state(index), f"image-{index}"
        tables, left_out = [], []
        for table_id, of_table in rows.items():
            table = catalog.tables[table_id]
            database = catalog.databases_by_uuid[table.database].name
            if selection and f"{database}.{table.name}" not in selection:
                left_out.append((table_id, f"{database}.{table.name}"))
                catalog.apply(drop_table(table_id))
                continue
            items = list(of_table.items())
            blocks = [
                self.block(f"images/{name}/{table.uuid}/{at:08}", dict(items[at : at + block_rows]))
                for at in range(0, len(items), block_rows)
            ]
            size = sum(block.row_bytes for block in blocks)
            tables.append(TableImage(table_id, table.uuid, database, table.name, len(items), size, "", tuple(blocks)))
        made = (selection, tuple(creation_effects(catalog)), tuple(tables))
        image = ImageManifest(
            name, self.cluster_id, index, self.log[index - 1][1], self.times[index], 0, 0, "test", *made
        )
        return self.store(image, next_id=catalog.next_id, left_out=tuple(left_out))

    def block(self, name: str, rows: Rows) -> ImageBlock:
        plain = encode_rows(list(rows), list(rows.values()))
        sha256, size = self.vault.put(name, plain)
        return ImageBlock(name, len(rows), sum(map(len, rows.values())), size, sha256, content_hash(plain))

    def store(self, image: ImageManifest, /, **changes: Any) -> ImageManifest:
        """Stores a manifest, replacing any existing one."""
        image = replace(image, **changes)
        name = f"images/{image.image}/manifest"
        self.vault.delete(name)
        self.vault.put(name, manifest.encode(image))
        return image

    def ship(self, *parts: tuple[int, int]) -> list[str]:
        """Archives (first, last) segments, by default the whole log as one. Returns their names."""
        names = []
        for first, last in parts or [(1, self.last_index)]:
            names.append(SliceName(first, last, self.times[first], self.times[last]).name)
            self.vault.put(names[-1], encode_segment(ArchivedSegment(self.cluster_id, self.log[first - 1 : last])))
        return names

    def damage(self, name: str) -> None:
        stored = self.vault.get_stored(name)
        self.vault.delete(name)
        self.vault.put_stored(name, stored[:-1] + bytes((stored[-1] ^ 1,)))

    def source(self, target: str = "latest", *names: str) -> RestoreSource:
        return plan_from_vault(self.vault, parse_recovery_target(target, 0), names=names).source

    @property
    def access(self) -> dict[str, Any]:
        """The vault's settings."""
        return {"name": "main", "url": self.vault.url}

    # -- the local log and checkpoints

    def checkpoint(self, index: int) -> Checkpoint:
        """Creates a checkpoint of the state after an entry."""
        checkpoint = Checkpoint(index, self.log[index - 1][1], self.times[index])
        folder = self.folder / "checkpoints" / checkpoint.name
        if not folder.exists():
            (catalog, rows), load = self.state(index), BulkLoad(folder, SETTINGS)
            for table_id, of_table in rows.items():
                load.add(table_id, list(of_table), list(of_table.values()))
            load.finish(catalog, index)
        return checkpoint

    def own_log(self, first: int = 1, last: int = 0, checkpoints: Iterable[int] = ()) -> dict[str, Any]:
        """Stores a local log and checkpoints, and returns their description for `log_info`."""
        folder = self.folder / f"log-{first}-{self.last_index}"
        if not folder.exists():
            before = Snapshot(first - 1, self.log[max(first - 2, 0)][1], ConfState(voters=(1,)))
            entries = [Entry(index, term, EntryKind(kind), data) for index, term, kind, data in self.log[first - 1 :]]
            store = LogStore(folder, first - 1, installed=before, segment_bytes=1 << 16)
            for at in range(0, len(entries), 10):  # a segment ends only between appends
                store.append(entries[at : at + 10], None, None)
            store.close()
        last = last or self.last_index
        names = [self.checkpoint(index).name for index in checkpoints]
        return {
            "folder": str(folder),
            "last_index": last,
            "databases": [(uuid, one.name) for uuid, one in self.state(last)[0].databases_by_uuid.items()],
            "now_ms": self.times[last] + 500,
            "cluster_id": self.cluster_id,
            "checkpoints": {"folder": str(self.folder / "checkpoints"), "names": names},
        }

    def place(self, first: int = 1, last: int = 0, checkpoints: Iterable[int] = ()) -> LocalLogInfo:
        return log_info(self.own_log(first, last, checkpoints))


class RecordingPipe:
    """A worker's pipe that records its events and progress, and reads the chunks that it leaves in `scratch`."""

    def __init__(self, scratch: Path | None = None) -> None:
        self.scratch = scratch
        self.events: list[tuple[str, dict[str, Any]]] = []  # (tag, fields as JSON)
        self.steps: list[tuple[str, int, int]] = []
        self.rows: dict[int, Rows] = {}

    def sent(self, tag: str) -> list[dict[str, Any]]:
        return [fields for name, fields in self.events if name == tag]

    def send(self, event: Event) -> None:
        fields = as_json(event)
        self.events.append((fields.pop(event.__struct_config__.tag_field), fields))
        if isinstance(event, ChunkReady) and self.scratch is not None:
            plain = chunk_file(self.scratch, event.number).read_bytes()[event.packed_bytes :][: event.plain_bytes]
            self.rows.setdefault(event.table_id, {}).update(zip(*decode_rows(plain), strict=True))

    def latest_command(self, timeout_s: float) -> ChunksTaken:
        return ChunksTaken(len(self.sent("chunk")))

    def step(self, what: str, done: int, total: int) -> None:
        self.steps.append((what, done, total))

    progress = step


def ignore_progress(*reported: Any) -> None:
    """A progress callback that does nothing."""
