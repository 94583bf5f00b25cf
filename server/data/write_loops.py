"""Adds up the small queries of one user, text and table, so that a loop over a table counts like one large query.

An ORM saves each row by its key, and so does all of an application's ordinary traffic. What tells a loop from that is
that it goes through the rows which the table already had, and meets each of them once:

    writes                             distinct rows   repeated   inserted meanwhile
    a migration of 10,000 rows                10,000          0                    0   a loop
    10,000 users at random                     2,500        380                    0   steady
    new orders, each paid soon after           2,500          0                2,500   steady

A steady `WriteLoop` ends, and the next write begins another. So memory stays small, and a loop still stands out from
slower traffic with its text. Larger queries are counted by `write_runs`. Only the leader keeps this state.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Set
from dataclasses import dataclass, field
from typing import Final

from rewinddb.model.log.origin import QueryId, WritingQuery
from rewinddb.server.data.ports import LiveRows
from rewinddb.server.data.write_runs import MAX_PAUSE_MS, MAX_RUN_MS, PAUSE_MS

MAX_LOOPS: Final = 10_000
SAMPLED_KEYS: Final = 5000  # the first rows of a loop, among which repetitions are noticed
MAX_TOTAL_KEYS: Final = 400_000  # of all loops
MIN_REPEATS: Final = 5  # as of requests that were retried
MIN_INSERTS: Final = 20
REFILL_MS: Final = 3_600_000
JUDGED_WRITES: Final = 256  # a loop is judged after this many writes or bytes, and once per second
JUDGED_BYTES: Final = 1 << 20

Shape = tuple[str, str, int]
"""(user, query text, table ID)"""


@dataclass(slots=True, eq=False)
class WriteLoop:
    """Consecutive small queries of one shape that write existing rows.

    Attributes:
        total_rows, time_ms: the size of the table at the first write, and the time of that.
        inserts_before: the table's `WriteLoops.inserts` then, plus those of this shape since.
        first_query, founder: the first query, and its ID once the log has placed it.
        name: the table's in its findings.
        writes: to existing rows, of which `repeats` were to a row in `keys`.
        judged_writes: the `writes` when it was last judged. That is due again at `due_writes` or `due_bytes`.
        follows_traffic: it began when steady traffic of its shape ended an earlier one.
        is_resumed: a former leader has counted its first rows.
        found_rows, stored_rows: its rows in the newest finding, and when it was last stored for the next leader.
        is_cyclic: it keeps going around its table, as a poller does, and is no longer judged.
    """

    shape: Shape
    total_rows: int
    time_ms: int
    last_ms: int
    inserts_before: int
    follows_traffic: bool
    first_query: WritingQuery | None = None
    founder: QueryId | None = None
    keys: set[int] = field(default_factory=set)
    addresses: dict[str, None] = field(default_factory=dict)
    name: str = ""
    queries: int = 0
    writes: int = 0
    repeats: int = 0
    deleted: int = 0
    written_bytes: int = 0
    judged_writes: int = 0
    due_writes: int = 0
    due_bytes: int = 0
    pause_ms: int = PAUSE_MS
    found_rows: int = 0
    stored_rows: int = 0
    is_resumed: bool = False
    is_cyclic: bool = False

    @property
    def rows(self) -> int:
        return self.writes - self.repeats

    def is_trickle(self, share: float) -> bool:
        """Whether it is too slow to cover a share of its table within a day."""
        return self.rows * MAX_RUN_MS < share * self.total_rows * (self.last_ms - self.time_ms)

    def is_open(self, now_ms: int) -> bool:
        return 0 <= now_ms - self.last_ms < self.pause_ms and now_ms - self.time_ms < MAX_RUN_MS

    def note_progress(self, now_ms: int) -> bool:
        """Returns whether it has written since the last call."""
        if self.writes == self.judged_writes:
            return False
        self.pause_ms = min(max(self.pause_ms, 3 * (now_ms - self.last_ms)), MAX_PAUSE_MS)
        self.judged_writes, self.last_ms = self.writes, now_ms
        self.due_writes, self.due_bytes = self.writes + JUDGED_WRITES, self.written_bytes + JUDGED_BYTES
        return True


class WriteLoops:
    """Counts each write in a few steps, since the fastest path of writes calls it. `due` has the loops to judge.

    Attributes:
        inserts: the number of new rows, by table ID.
    """

    def __init__(self, rows: LiveRows, now_ms: Callable[[], int]) -> None:
        self.due: set[WriteLoop] = set()
        self.inserts = Counter[int]()
        self.on_removed: Callable[[WriteLoop], None] = lambda loop: None
        self._rows = rows
        self._now_ms = now_ms
        self._loops: dict[Shape, WriteLoop] = {}
        self._steady_ms: dict[Shape, int] = {}  # when a loop of the shape was last found to be steady
        self._inserted: dict[int, tuple[int, int]] = {}  # by table ID: its `inserts`, and since when it has had them

    def __iter__(self) -> Iterator[WriteLoop]:
        return iter(list(self._loops.values()))

    def count_write(self, query: WritingQuery, table_id: int, key: bytes, row: bytes | None, queries: int = 1) -> bool:
        """Counts the change or deletion of a row. Returns whether a loop is due."""
        user, address = query.client
        if (loop := self._loops.get(shape := (user, query.text, table_id))) is None:
            if len(self._loops) >= MAX_LOOPS:
                return False
            loop = self._begin(shape)
        loop.queries += queries
        loop.writes += 1
        loop.addresses[address] = None
        if (hashed := hash(key)) in loop.keys:
            loop.repeats += 1
        elif len(loop.keys) < SAMPLED_KEYS:
            loop.keys.add(hashed)
        if row is None:
            loop.deleted += 1
        else:
            loop.written_bytes += len(row)
        if loop.writes < loop.due_writes and loop.written_bytes < loop.due_bytes:
            return False
        self.due.add(loop)
        return True

    def count_insert(self, query: WritingQuery, table_id: int, key: bytes) -> None:
        """An upsert may also add rows. That does not make it steady, unless it returns to them."""
        self.inserts[table_id] += 1
        if (loop := self._loops.get((query.client[0], query.text, table_id))) is not None:
            loop.inserts_before += 1
            if len(loop.keys) < SAMPLED_KEYS:
                loop.keys.add(hash(key))

    def inserted_during(self, loop: WriteLoop) -> int:
        return self.inserts[loop.shape[2]] - loop.inserts_before

    def is_steady(self, loop: WriteLoop) -> bool:
        """Random writes to a quarter of a table repeat three times as many rows as this tolerates."""
        returns = loop.repeats > max(MIN_REPEATS, min(loop.rows, SAMPLED_KEYS) // 20)
        return returns or self.inserted_during(loop) > max(MIN_INSERTS, loop.rows // 2)

    def remove(self, loop: WriteLoop, *, is_steady: bool = False) -> None:
        if self._loops.get(loop.shape) is loop:
            del self._loops[loop.shape]
            self.on_removed(loop)
        if is_steady and len(self._steady_ms) < MAX_LOOPS:
            self._steady_ms[loop.shape] = self._now_ms()

    def is_refilled(self, table_id: int) -> bool:
        """Whether a table has lately got new rows, as a queue does."""
        inserts, since_ms = self._inserted.get(table_id, (0, 0))
        return inserts != self.inserts[table_id] or self._now_ms() - since_ms < REFILL_MS

    def tick(self, table_ids: Set[int]) -> None:
        """Call once per second with the existing tables. Of too many loops, those stay that cover most of a table."""
        now_ms, keys = self._now_ms(), 0
        for table_id, inserts in list(self.inserts.items()):
            if table_id not in table_ids:
                del self.inserts[table_id]
                self._inserted.pop(table_id, None)
            elif self._inserted.get(table_id, (0, 0))[0] != inserts:
                self._inserted[table_id] = inserts, now_ms
        self._steady_ms = {shape: at_ms for shape, at_ms in self._steady_ms.items() if now_ms - at_ms < PAUSE_MS}
        ranked = sorted(self._loops.values(), key=lambda loop: -loop.rows / max(loop.total_rows, 1))
        for loop in ranked:
            if (keys := keys + len(loop.keys)) > MAX_TOTAL_KEYS:
                self.remove(loop, is_steady=True)

    def clear(self) -> None:
        self._loops, self._steady_ms, self._inserted, self.due = {}, {}, {}, set()
        self.inserts.clear()

    def _begin(self, shape: Shape) -> WriteLoop:
        now_ms, table_id = self._now_ms(), shape[2]
        rows, inserts = self._rows.count(table_id), self.inserts[table_id]
        self._loops[shape] = loop = WriteLoop(shape, rows, now_ms, now_ms, inserts, shape in self._steady_ms)
        return loop
