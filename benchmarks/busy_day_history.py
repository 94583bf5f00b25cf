"""Builds the data directory and the vault of a server that has taken 100 writes a second, each in its own log entry.

A server creates the tables and a base backup. The traffic is then appended with the product's encoder and log writer,
with checkpoints and archived segments of their usual sizes. Finally, a server builds its key filters.
"""

import random
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path
from typing import Any, Final

import psutil
from msgspec.structs import replace
from rethinkdb import r

from integration.kit.faults.own_clock import OwnClock
from integration.kit.vaults import SYSTEM, add_vault, done, shipped
from rewinddb.app.server_process import ServerProcess
from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR, Checkpoint
from rewinddb.backup.vaults.format.key_filters import build_filters
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment, entry_times
from rewinddb.backup.vaults.format.vault_contents import list_segments
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import Entry, EntryKind
from rewinddb.model.log.effect import PUT_ROW, Effect, encode
from rewinddb.model.log.effect_types import DeleteRow, DropTable
from rewinddb.model.log.origin import OriginMarks, WritingQuery, catalog_mark
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.backup.vault_kit import OfflineVault

RATE: Final = 100
SHAPES: Final = 200
ADDRESSES: Final = 20
BUSY_TABLES: Final = ("orders", *(f"table{number}" for number in range(9)))
ROWS: Final = 10_000  # of each
SEGMENT_ENTRIES: Final = 60_000  # about the most that are merged; a checkpoint follows every second segment
ROW: Final = b'{"id":%d,"total":%d,"tax":%d,"note":"%s"}'
NOTE_BYTES: Final = 140  # random, and twice as many in hex
DEADLINE_S: Final = 3600


def tags_of(number: int) -> dict[str, str]:
    """Returns the tags of the `number`th write."""
    return {"request": f"{number * 2654435761 % (1 << 48):012x}", "user": f"user{number % 50_000}@example.com"}


def build(folder: Path, entries: int, *, has_tags: bool = False) -> None:
    """Leaves `data`, `vault` and `settings.yaml` in a new directory."""
    folder.mkdir(parents=True)
    (folder / "settings.yaml").write_text("storage: {scrub_bytes_per_second: 0}\n")
    clock, url = OwnClock(folder, -entries / RATE - 600), (folder / "vault").as_uri()
    with clock.server(folder / "data") as server:
        with server.connect() as conn:
            for name in (*BUSY_TABLES, "plans", "coupons"):
                r.table_create(name).run(conn)
                rows = r.range(ROWS if name in BUSY_TABLES else 100).map({"id": r.row, "total": 10, "tax": 2})
                r.table(name).insert(rows).run(conn)
            SYSTEM.table("users").insert([{"id": user, "password": False} for user in ("app", "job")]).run(conn)
            add_vault(conn, url)
            done(conn)
            shipped(conn)
            SYSTEM.table("vaults").delete().run(conn)
            start_ms = int(r.now().to_epoch_time().run(conn) * 1000) + 60_000
        server.stop()
    _append_traffic(folder / "data", OfflineVault(url), entries, start_ms, has_tags=has_tags)
    with ServerProcess(folder / "data", "--config", str(folder / "settings.yaml"), deadline_s=DEADLINE_S) as server:
        wait_until_idle(server)
        server.stop()


def wait_until_idle(server: ServerProcess) -> None:
    """Waits until none of a server's workers has been runnable for most of five seconds."""
    samples: list[bool] = []
    while len(samples) < 10 or sum(samples[-10:]) > 2:
        time.sleep(0.5)
        with suppress(psutil.NoSuchProcess):
            workers = psutil.Process(server.pid).children(recursive=True)
            samples.append(any(one.status() != psutil.STATUS_SLEEPING for one in workers))
        assert server.is_running, server.output


def _append_traffic(data: Path, vault: OfflineVault, entries: int, start_ms: int, *, has_tags: bool) -> None:
    with closing(RocksEngine(data / "rows")) as engine, closing(LogStore(data / "log", engine.applied_index)) as log:
        tables = {table.name: table_id for table_id, table in Machine(engine).catalog.tables.items()}
        log_index, time_ms, archived = log.last_index(), start_ms, list_segments(vault)[-1].last_index
        term, traffic = log.term(log_index), _traffic(tables, entries, start_ms, has_tags=has_tags)
        unarchived = log.entries(archived + 1, log_index + 1, 1 << 30) if archived < log_index else []
        (data / CHECKPOINTS_DIR).mkdir(exist_ok=True)
        while True:
            engine.checkpoint(data / CHECKPOINTS_DIR / Checkpoint(log_index, term, time_ms).name)
            batch, last_effects = [], {}
            for time_ms, effects in islice(traffic, 2 * SEGMENT_ENTRIES):
                log_index += 1
                batch.append(Entry(log_index, term, EntryKind.NORMAL, encode(effects, time_ms)))
                for effect in effects:
                    last_effects[effect[1:3]] = effect[:4]
            if not batch:
                return
            for at in range(0, len(batch), 1000):
                log.append(batch[at : at + 1000], replace(log.initial_state()[0], commit=batch[at].index), None)
            log.defer_commit(replace(log.initial_state()[0], commit=log_index))
            for at in range(0, len(batch), SEGMENT_ENTRIES):
                _archive(vault, unarchived + batch[at : at + SEGMENT_ENTRIES])
                unarchived = []
            for _ in range(0, len(batch), 1000):
                log.mark_synced()  # lets it free the entries
            log.release_cache(log_index)
            engine.write(WriteSet(), log_index - 1)  # the state gets only the last write of each row
            Machine(engine).apply([(log_index, encode(list(last_effects.values()), time_ms))])


def _archive(vault: OfflineVault, entries: list[Entry]) -> None:
    part = ArchivedSegment(
        vault.label()["cluster_id"], [(one.index, one.raft_term, one.kind, one.data) for one in entries]
    )
    times = list(entry_times([*part.entries[:100], part.entries[-1]]))
    segment = SliceName(entries[0].index, entries[-1].index, times[0], times[-1])
    for name, content in {segment.name: encode_segment(part), **build_filters(segment, part)}.items():
        vault.put(name, content)


def _traffic(
    tables: dict[str, int], entries: int, start_ms: int, *, has_tags: bool
) -> Iterator[tuple[int, list[Effect]]]:
    """Yields the time and the effects of each entry. A faulty job writes ten times, and three accidents are at noon."""
    rng, keys, orders = random.Random(1), list(map(primary_key_bytes, range(ROWS))), tables["orders"]

    def mark(user: str, host: int, text: str) -> Any:
        return OriginMarks().mark(WritingQuery(user, f"10.0.{host // 256}.{host % 256}", text), 0)

    def put(table_id: int, key: int, total: int = 10, tax: int = 2) -> Effect:
        return PUT_ROW, table_id, keys[key], ROW % (key, total, tax, rng.randbytes(NOTE_BYTES).hex().encode())

    origins = [
        (tables[name], mark("app", host, f'r.table("{name}").get(?).update({{field{shape}: ?, note: ?}})'))
        for shape, name in enumerate(BUSY_TABLES * (SHAPES // len(BUSY_TABLES)))
        for host in range(ADDRESSES)
    ]
    job = mark("job", 50, 'r.table("orders").get(?).update({tax: ?})')
    accidents = {entries * (2 * key + 1) // 20: [(*put(orders, key, tax=0), job)] for key in range(10)}
    first, *rest = (put(orders, key, total=0) for key in range(1000, 1100))
    accidents |= enumerate(
        (
            [(*first, mark("admin", 51, 'r.table("orders").between(?, ?).update({total: ?})')), *rest],
            [(*DeleteRow(tables["plans"], keys[1]), mark("admin", 51, 'r.table("plans").get(?).delete()'))],
            [catalog_mark(WritingQuery("admin", "10.0.0.51", 'r.tableDrop("coupons")')), DropTable(tables["coupons"])],
        ),
        entries // 2 + entries // 144,
    )
    time_ms = start_ms + 1000.0
    for number in range(entries):
        time_ms += rng.expovariate(RATE / 1000)
        table_id, origin = origins[int(rng.random() * len(origins))]
        origin = (*origin, 0, 0, 0, 0, tags_of(number)) if has_tags else origin
        yield int(time_ms), accidents.get(number) or [(*put(table_id, int(rng.random() * ROWS)), origin)]
