"""Runs the real archiving worker and the server's periodic listing against `SimulatedS3`, on a simulated clock."""

import base64
import random
import time
from array import array
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.archiving.simulated_s3 import BUCKET, SimulatedS3
from rewinddb.backup.service.vault_inventory import listing_interval_s
from rewinddb.backup.stores.s3 import S3Store
from rewinddb.backup.vault_requests import ArchiveLog, DeletionsChecked, LeaseRenewed, LogEnd, SegmentArchived
from rewinddb.backup.vaults.archiving.archive_job import ArchiveHost, ArchiveLoop
from rewinddb.backup.vaults.archiving.compaction import REMOVAL_DELAY_S
from rewinddb.backup.vaults.archiving.compaction_plan import LARGE_BYTES, MERGED_BYTES
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import VaultAccess, VaultRef
from rewinddb.backup.vaults.format.key_filters import filter_name, summary_name
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.sealing import Keyring
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.inventory import list_vault
from rewinddb.model.log.effect import PUT_ROW, encode
from rewinddb.wal.log_tail import Known
from rewinddb.wal.record import FIRST_ENTRY_KIND, Record

URL = f"s3://{BUCKET}/vault"
CLUSTER = "cluster"
BEGAN_S = 1_800_000_000
DAY_S = 86_400


class Over(BaseException):
    """The simulated time has passed."""


@dataclass(frozen=True)
class Costs:
    """What one period took. `counts` is as in `SimulatedS3`, and also has "segments" and their bytes ("log")."""

    seconds: float
    requests: int
    counts: Counter[str]
    cpu_s: float
    max_lag_s: float
    objects: int


class _Background(Future[Any]):
    """Work that was done at once, but counts as running until its requests would have been answered."""

    def __init__(self, is_over: Callable[[], bool]) -> None:
        super().__init__()
        self._is_over = is_over

    def done(self) -> bool:
        return self._is_over()


class Simulation(Executor):
    """A server with one vault. It is the worker's pipe, WAL and executor.

    Args:
        row_bytes: returns the size after compression of the row that is written in a given second, or 0 for none.
    """

    def __init__(
        self, data_dir: Path, row_bytes: Callable[[int], int], latency_s: float = 0.03, keyring: Keyring | None = None
    ) -> None:
        (data_dir / "lock").touch()
        self.s3 = SimulatedS3(self.delay)
        self.now_s = 0.0
        self.events: list[Any] = []  # other than archived segments and lease tokens
        self.shipped_index = 0
        self.costs: list[Costs] = []
        self._data_dir = data_dir
        self._row_bytes = row_bytes
        self._latency_s = latency_s
        self._keyring = keyring
        self._first_index = 1
        self._written_s = array("L")  # the second of each entry
        self._second = 0
        self._list_due_s = 0.0
        self.deletions = DeletionsChecked("")
        self._max_lag_s = 0.0
        self._readable: deque[tuple[float, str]] = deque()
        self._until_s = self._period_s = 0.0
        self._before = (0.0, 0, Counter[str](), 0.0)

    @property
    def last_index(self) -> int:
        return self._first_index + len(self._written_s) - 1

    def vault(self, access: VaultAccess | None = None) -> WritableVault:
        vault = Vault(URL, keyring=self._keyring, connect=lambda *_: (S3Store(self.s3), f"{BUCKET}/vault"))
        return OfflineTool().attach(vault)

    def delay(self, method: str, key: str) -> None:
        self.now_s += self._latency_s

    def age(self, days: float, bytes_per_s: int) -> None:
        """Begins with the names of the segments that so many earlier days would have left, and runs two seconds."""
        step_s, count = MERGED_BYTES // bytes_per_s, int(days * DAY_S * bytes_per_s / MERGED_BYTES)
        self._first_index = count + 1
        self.run(2)  # the newest segment needs content
        self.costs.clear()
        times = (1000 * (BEGAN_S - (count - at) * step_s) for at in range(count))
        segments = [SliceName(index, index, time_ms, time_ms) for index, time_ms in enumerate(times, 1)]
        for name in (
            *map(filter_name, segments),
            *map(summary_name, segments),
            *(segment.name for segment in segments),
        ):
            self.s3.add(f"vault/{name}", MERGED_BYTES)

    def run(self, seconds: float, period_s: float = 0) -> None:
        """Starts a worker, and stops it after that time. Appends to `costs` after each period."""
        self._until_s, self._period_s = self.now_s + seconds, period_s or seconds
        self._before = (self.now_s, self.s3.requests, self.s3.counts.copy(), time.process_time())
        vault, log_dir = VaultRef(VaultAccess("main", URL)), self._data_dir / "log"
        request = ArchiveLog(vault=vault, cluster_id=CLUSTER, log_dir=log_dir, start_after=self._first_index - 1)
        clock: Any = lambda: self.now_s  # noqa: E731
        wall: Any = lambda: BEGAN_S + self.now_s  # noqa: E731
        this: Any = self
        with suppress(Over):
            ArchiveLoop(request, this, ArchiveHost(self, clock, wall, self._sleep, self.vault, lambda _: this)).run()

    def _sleep(self, seconds: float) -> None:
        self.now_s += seconds

    # -- the WAL

    def entry(self, index: int) -> Record:
        second = self._written_s[index - self._first_index]
        text = base64.b64encode(random.Random(index).randbytes(self._row_bytes(second)))
        payload = encode([(PUT_ROW, 1, b"%d" % index, b'{"text":"%b"}' % text)], 1000 * (BEGAN_S + second))
        return Record(FIRST_ENTRY_KIND, 1, index, payload)

    def read(self, first: int, known: Known, max_bytes: int) -> list[Record]:
        records: list[Record] = []
        for index in range(first, known.last_index + 1):
            records.append(self.entry(index))
            if (max_bytes := max_bytes - len(records[-1].payload)) <= 0:
                break
        return records

    # -- the executor

    def submit(self, call: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        began_s = self.now_s
        future = _Background(lambda: self.now_s >= ended_s)
        try:
            future.set_result(call(*arguments, **named))
        except Exception as error:
            future.set_exception(error)
        ended_s, self.now_s = self.now_s, began_s
        return future

    # -- the pipe

    def send(self, event: Any) -> None:
        if isinstance(event, SegmentArchived):
            oldest_s = self._written_s[max(min(self.shipped_index + 1, event.index) - self._first_index, 0)]
            self._max_lag_s = max(self._max_lag_s, self.now_s - oldest_s)
            self.shipped_index = event.index
            self.s3.counts["segments"] += 1
            self.s3.counts["log"] += event.bytes
        elif isinstance(event, DeletionsChecked):
            self.deletions = event
        elif not isinstance(event, LeaseRenewed):
            self.events.append(event)

    def latest_command(self, timeout_s: float) -> LogEnd:
        """Waits for the server's next tick, unless one has passed meanwhile."""
        self.now_s = max(self.now_s, self._second + 1)
        if self.now_s - self._before[0] >= self._period_s:
            self._record_costs()
        if self.now_s >= self._until_s:
            raise Over
        while self._second + 1 <= self.now_s:
            self._second += 1
            if self._row_bytes(self._second):
                self._written_s.append(self._second)
        if self.now_s >= self._list_due_s and self.shipped_index:
            listing = self.submit(list_vault, self.vault(), self.deletions.mark).result()
            self._list_due_s = self.now_s + listing_interval_s(listing)
        if self.s3.written:
            self._drop_old_contents()
        return LogEnd(Known(self._first_index, self.last_index, [(1, 1)]), 1000 * (BEGAN_S + self._second))

    def _drop_old_contents(self) -> None:
        """Saves memory, and fails the run if a large segment is fetched again after its parts were deleted."""
        large = (key for key in self.s3.written if self.s3.sizes.get(key, 0) >= LARGE_BYTES)
        self._readable += [(self.now_s + 1.5 * REMOVAL_DELAY_S, key) for key in large]
        self.s3.written.clear()
        while len(self._readable) > 1 and self._readable[0][0] < self.now_s:
            self.s3.contents.pop(self._readable.popleft()[1], None)

    def _record_costs(self) -> None:
        before, now = self._before, (self.now_s, self.s3.requests, self.s3.counts.copy(), time.process_time())
        objects = sum(key.startswith("vault/log/") for key in self.s3.sizes)
        seconds, requests, counts, cpu_s = (
            now[0] - before[0],
            now[1] - before[1],
            now[2] - before[2],
            now[3] - before[3],
        )
        self.costs.append(Costs(seconds, requests, counts, cpu_s, self._max_lag_s, objects))
        self._before, self._max_lag_s = now, 0.0
