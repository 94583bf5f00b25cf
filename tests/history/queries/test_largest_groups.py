"""Detection of queries that changed or deleted many rows."""

from typing import Any

from rewinddb.backup.recovery.reading.query_scan import ScannedEntry
from rewinddb.history.queries import largest_groups, write_groups
from rewinddb.history.queries.activity import FindActivity, _ActivityCounter
from rewinddb.history.queries.largest_groups import DAY_MS
from rewinddb.history.queries.write_groups import MIN_LOOP_ROWS, MIN_ROWS
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.log.origin import OriginReader, WritingQuery, catalog_mark
from tests.backup.history_requests import as_json
from tests.backup.scripted_history import HIDDEN, HIDE, make_table
from tests.windowed_marks import WindowedMarks

HOUR_MS = 3_600_000


class Log:
    """Feeds entries to the counter of `activity`."""

    def __init__(self) -> None:
        self.counter = _ActivityCounter(FindActivity(from_ms=0, to_ms=10 * DAY_MS, step_ms=DAY_MS), ())
        self.catalog = self.counter._catalog
        for effect in (
            (int(Kind.CREATE_DATABASE), "d", "shop"),
            (int(Kind.CREATE_TABLE), 1, "t1", "d", "items", "id", {}),
            (int(Kind.CREATE_TABLE), 2, "t2", "d", "orders", "id", {}),
        ):
            self.catalog.apply(effect)
        self._marks = WindowedMarks()
        self._origins = OriginReader()
        self.log_index = 0

    def write(self, query: WritingQuery, time_ms: int, puts: int = 0, deletes: int = 0, new: int = 0, table: int = 1):
        """One entry of the log."""
        self.log_index += 1
        effects = [(PUT_ROW, table, b"%d" % at, b"{}") for at in range(puts)]
        effects += [(DELETE_ROW, table, b"%d" % at) for at in range(deletes)]
        effects[0] = (*effects[0], self._marks.mark(query, new))
        query.began(self.log_index, 0)
        self.read(self.log_index, time_ms, effects)

    def begin(self, query: WritingQuery, effect: tuple[Any, ...]) -> None:
        """A query that changes the catalog first."""
        self.log_index += 1
        self.read(self.log_index, 0, [catalog_mark(query), effect])
        query.began(self.log_index, 0)

    def reported(self, from_ms: int = 0, to_ms: int = 10 * DAY_MS):
        return as_json(list(map(self.counter.row, self.counter.groups.within(from_ms, to_ms))))

    def read(self, log_index: int, time_ms: int, effects) -> None:
        self.counter._count_entry(
            ScannedEntry(log_index, time_ms, [], [], self._origins.read(log_index, effects), (), ())
        )


def test_large_update_is_found_among_single_writes():
    log = Log()
    mistake = WritingQuery("anna", "10.0.0.7", "r.table(…).filter(…).update(…)")
    for minute in range(60):
        for _ in range(5):
            log.write(WritingQuery("app", "10.0.0.1", "r.table(…).get(…).update(…)"), minute * 60_000, puts=1)
        if 20 <= minute < 25:
            log.write(mistake, minute * 60_000, puts=460)
    reported, traffic = log.reported()
    assert traffic["is_routine"]
    assert reported == {
        "query": "106",
        "time": "1970-01-01T00:20:00.000Z",
        "user": "anna",
        "address": "10.0.0.7",
        "text": "r.table(…).filter(…).update(…)",
        "tables": ["shop.items"],
        "inserted": 0,
        "changed": 2300,
        "deleted": 0,
        "times": 1,
        "is_routine": False,
        "queries": 1,
    }
    assert (log.reported(from_ms=21 * 60_000), log.reported(to_ms=20 * 60_000)) == ([], [traffic])


def test_row_by_row_query_is_summed():
    log = Log()
    slow = WritingQuery("anna", "", "r.table(…).for_each(…)")
    for at in range(30):
        log.write(slow, at, deletes=1, table=1 + at % 2)
    [reported] = log.reported()
    assert (reported["deleted"], reported["tables"]) == (30, ["shop.items", "shop.orders"])


def test_query_may_start_with_catalog_change():
    log = Log()
    undo = WritingQuery("anna", "", "undo 5")
    log.begin(undo, (int(Kind.PUT_SYSTEM), "undos", "u", {}))
    log.write(undo, 0, puts=50)
    assert [reported["changed"] for reported in log.reported()] == [50]


def test_inserts_do_not_count():
    log = Log()
    log.write(WritingQuery("anna", "", "import"), 0, puts=5000, new=5000)
    log.write(WritingQuery("anna", "", "import again"), 0, puts=5000, new=5000 - MIN_ROWS)
    assert [(reported["inserted"], reported["changed"]) for reported in log.reported()] == [(5000 - MIN_ROWS, MIN_ROWS)]


def test_hourly_job_is_reported_once_per_day():
    log = Log()
    for hour in range(48):
        log.write(WritingQuery("cron", "", "clean"), hour * HOUR_MS, deletes=1000 + hour % 24)
        if hour == 30:
            log.write(WritingQuery("anna", "", "mistake"), hour * HOUR_MS, puts=100)
    assert [(reported["user"], reported["deleted"], reported["times"]) for reported in log.reported()] == [
        ("anna", 0, 1),
        ("cron", 1023, 24),
        ("cron", 1023, 24),
    ]


def test_frequent_job_does_not_evict_a_smaller_mistake(monkeypatch):
    monkeypatch.setattr(largest_groups, "MAX_KEPT", 5)
    monkeypatch.setattr(write_groups, "MAX_ACTIVE", 4)
    log = Log()
    log.write(WritingQuery("anna", "", "mistake"), 0, puts=MIN_ROWS)
    for number in range(100):
        log.write(WritingQuery("cron", "", "clean"), number * 120_000, deletes=100)
    assert [(one["user"], one["is_routine"]) for one in log.reported()] == [("anna", False), ("cron", True)]
    assert log.counter.groups._count < 20


def test_batches_are_one_accident_with_their_last_row():
    log = Log()
    for number, rows in enumerate((100, 100, 100, 1)):
        log.write(WritingQuery("anna", "", "empty"), number, deletes=rows)
    assert brief(log) == [("1..4", 0, 301, 1)]


def test_log_without_origins_reports_nothing():
    log = Log()
    for log_index in range(1, 5):
        log.read(log_index, 0, [(PUT_ROW, 1, b"%d" % at, b"{}") for at in range(500)])
    assert log.reported() == []


def brief(log: Log, *times: int) -> list[tuple[Any, ...]]:
    return [(one["query"], one["changed"], one["deleted"], one["times"]) for one in log.reported(*times)]


def test_threshold_counts_changed_and_deleted_rows():
    log = Log()
    for number, (puts, deletes) in enumerate(((10, MIN_ROWS - 11), (10, MIN_ROWS - 10), (0, MIN_ROWS + 1))):
        log.write(WritingQuery("anna", "", f"form {number}"), 0, puts, deletes)
    assert brief(log) == [("3", 0, MIN_ROWS + 1, 1), ("2", 10, MIN_ROWS - 10, 1)]


def test_time_range_selects_by_query_start(monkeypatch):
    log, times = Log(), [DAY_MS - 1, DAY_MS, 2 * DAY_MS - 1, 2 * DAY_MS, 5 * DAY_MS]
    for number, time_ms in enumerate(times):
        query = WritingQuery("anna", "", f"form {number}")
        log.write(query, time_ms, puts=10)
        log.write(query, time_ms + DAY_MS, puts=20 - number)
    for from_ms in times:
        for to_ms in (*times, *(time_ms + 1 for time_ms in times)):
            rows = [30 - number for number, time_ms in enumerate(times) if from_ms <= time_ms < to_ms]
            assert [one["changed"] for one in log.reported(from_ms, to_ms)] == rows
    monkeypatch.setattr(largest_groups, "MAX_LISTED", 2)
    assert [one["changed"] for one in log.reported()] == [30, 29]


def test_workers_on_several_hosts_are_one_occasion():
    log = Log()
    for time_ms in (0, HOUR_MS):
        for address in "abc":
            log.write(WritingQuery("cron", address, "clean"), time_ms, puts=MIN_ROWS)
    assert [(one["times"], one["is_routine"]) for one in log.reported()] == [(2, False)] * 6
    log.write(WritingQuery("cron", "b", "clean"), 2 * HOUR_MS, puts=2 * MIN_ROWS)
    assert brief(log) == [("7", 2 * MIN_ROWS, 0, 3)]


def test_scratch_and_unknown_tables_are_ignored():
    log, query = Log(), WritingQuery("anna", "", "all over")
    for effect in (HIDE, make_table(8, "0_items", HIDDEN)):
        log.catalog.apply(effect)
    effects = [(DELETE_ROW, table_id, b"%d" % at) for at in range(MIN_ROWS) for table_id in (8, 9, 2)]
    effects += [(int(Kind.ALTER_TABLE), 1, {"durability": "soft"})]
    log.read(1, 0, [catalog_mark(query), *effects])
    assert [(one["tables"], one["changed"], one["deleted"]) for one in log.reported()] == [
        (["shop.orders"], 0, MIN_ROWS)
    ]


def test_query_may_begin_with_one_row():
    log, query = Log(), WritingQuery("anna", "", "growing")
    log.write(query, 0, deletes=1)
    log.write(WritingQuery("app", "", "update"), 0, puts=1)
    log.write(query, 0, deletes=MIN_ROWS)
    assert brief(log) == [("1", 0, MIN_ROWS + 1, 1)]


def test_large_query_is_found_in_shared_entry():
    log, marks, row = Log(), WindowedMarks(), (DELETE_ROW, 1, b"1")
    single, large = ((*row, marks.mark(WritingQuery("anna", "", text), 0)) for text in ("single", "large"))
    log.read(1, 0, [row, single, large, *[row] * MIN_ROWS])
    assert brief(log) == [("1.2", 0, MIN_ROWS + 1, 1)]


def test_loop_of_single_updates_is_reported_under_one_id():
    log = Log()
    for number in range(200):
        log.write(WritingQuery("anna", "10.0.0.7", "update"), number * 10, puts=1)
        log.write(WritingQuery("app", "10.0.0.1", "insert"), number * 10, puts=1, new=1)
    log.write(WritingQuery("anna", "10.0.0.7", "update"), 70_000, puts=1)  # after a pause
    [loop] = log.reported()
    assert (loop["query"], loop["queries"], loop["changed"], loop["times"]) == ("1..399", 200, 200, 1)


def test_steady_traffic_is_routine_and_displaces_no_other_write(monkeypatch):
    monkeypatch.setattr(largest_groups, "MAX_LISTED", 1)
    log = Log()
    log.write(WritingQuery("anna", "", "large"), 0, puts=MIN_ROWS)
    for time_ms in range(0, HOUR_MS, 4000):
        log.write(WritingQuery("app", "", "update"), time_ms, puts=1)
    assert [(one["user"], one["is_routine"]) for one in log.reported()] == [("anna", False), ("app", True)]
    for _ in range(MIN_LOOP_ROWS):
        log.write(WritingQuery("bob", "", "delete"), HOUR_MS, deletes=1)
    assert [one["user"] for one in log.reported()] == ["anna", "bob"]
