"""The round trips for which a restore of many small tables waits, in a vault that answers each request late."""

import time
from collections.abc import Callable
from itertools import pairwise
from typing import Final

from rethinkdb import r

from benchmarks.recovery.loaded_server import LoadedServer
from rewinddb.app.server_process import ServerProcess
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.restore.index_build import rebuild_with_indexes
from rewinddb.backup.stores.store import ObjectStore
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target

TABLES: Final = 100
LATENCY_S: Final = 0.15


class SlowVault(Vault):
    def __init__(self, url: str, latency_s: float = LATENCY_S) -> None:
        self._latency_s = latency_s
        self.starts_s: list[float] = []
        super().__init__(url)
        self.traits = self.traits._replace(is_local=False)

    def _try[T](self, what: str, request: Callable[[ObjectStore], T]) -> T:
        self.starts_s.append(time.monotonic())
        time.sleep(self._latency_s)
        return super()._try(what, request)


def measure(loaded: LoadedServer) -> None:
    work_dir = loaded.work_dir / "small"
    with ServerProcess(work_dir / "data") as server, server.connect() as conn:
        small = LoadedServer(server, work_dir, 0)
        small.command("vault", "add", "main", small.vault_uri)
        for number in range(TABLES):
            r.table_create(f"t{number}").run(conn)
            r.table(f"t{number}").insert(r.range(20).map({"id": r.row})).run(conn)
        small.command("backup")
        small.wait_until_archived()
    vault = SlowVault(small.vault_uri)
    planned = plan_from_vault(vault, parse_recovery_target("latest", 0))
    assert len(rebuild_with_indexes(planned.source, work_dir / "rows", lambda *_: None)[0].counts) == TABLES
    trips = 1 + sum(min(1, (later - earlier) / LATENCY_S) for earlier, later in pairwise(sorted(vault.starts_s)))
    loaded.report(f"round trips for {TABLES} small tables", f"{trips:.0f}, for {len(vault.starts_s)} requests")
