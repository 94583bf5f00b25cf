"""What an undo puts into the log: only rows that change, each entry with the undo's own row, and others have turns."""

from itertools import count

import msgspec
import pytest

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.errors import Overloaded
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.origin import WritingQuery
from rewinddb.model.taking_back import Change
from rewinddb.proxy.answers import WaitTimeout
from rewinddb.server.backups.job_queue import Job
from rewinddb.server.backups.restores.writing import ReceivedChunk
from rewinddb.server.backups.undo import writing
from rewinddb.server.backups.undo.outcome import COUNTS, NOT_BEGUN

OLD, NEW = b'{"n":1}', b'{"n":2}'
ROWS = [  # before the query, after it, now
    (OLD, NEW, NEW),
    (OLD, NEW, OLD),
    (OLD, NEW, OLD),
    (None, NEW, None),
    (OLD, None, None),
    (None, NEW, NEW),
]
KEYS = [primary_key_bytes(at) for at in range(len(ROWS))]
TABLES = {7: {"uuid": "t", "database": "d", "name": "shop.items", "primary_key": "id"}}


class Server:
    """Data and fibers that note what is asked of them. The table has the number 1 here."""

    def __init__(self):
        self.catalog = Catalog()
        self.catalog.apply((int(Kind.CREATE_DATABASE), "d", "shop"))
        self.catalog.apply((int(Kind.CREATE_TABLE), 1, "t", "d", "items", "id", {}))
        self.steps, self.entries, self.refusals = [], [], 0

    def undo(self, **asked):
        """Its row at the end."""
        changes = [msgspec.msgpack.encode([Change(before, after, False)]) for before, after, _ in ROWS]
        chunks = [None, ReceivedChunk(7, b"", KEYS, changes, 0)]
        row = {
            **NOT_BEGUN,
            "id": "u",
            "rows": 0,
            "requested_by": "admin",
            "dry_run": False,
            "into": None,
            "overwrite": [],
        }
        job, query = Job({**row, **asked}, self, 0.0), WritingQuery("admin", "", "undo")
        writing.RowUndo(
            self, self, chunks.pop, TABLES, job, query, lambda: self.steps.append("check"), self.steps.append
        ).run()
        return job.row

    def change_catalog(self, change, query):
        for effect in change(self.catalog, count(2).__next__)[0]:
            self.catalog.apply(effect)
        query.began(40, 0)

    def get_pending_many(self, table_id, keys):
        return [ROWS[KEYS.index(key)][2] for key in keys]

    def commit(self, effects, durability, query, new):
        if self.refusals:
            self.refusals -= 1
            raise Overloaded("the log is full")
        *rows, (_, collection, key, own) = effects
        assert (collection, key, durability, own["undo"]) == ("undos", "u", "hard", str(query.entry))
        self.entries.append((rows, new, own["rows"], own["done"]))

    def wait_for(self, begin, timeout_s):
        self.steps.append("rest")
        raise WaitTimeout

    def maybe_yield(self):
        self.steps.append("others")

    def run_s(self):
        return 0.0

    def count(self, table_id):
        return 0

    def wake_feeds(self):
        pass


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(writing, "MAX_ROWS", 2)
    return Server()


@pytest.mark.parametrize(("began", "name"), [(None, "40"), ("33", "33")])
def test_only_rows_that_change_are_written_each_entry_with_how_far_the_undo_is(server, began, name):
    server.refusals = 1
    row = server.undo(undo=began)
    assert server.entries == [
        ([(PUT_ROW, 1, KEYS[0], OLD)], 0, 2, [7, KEYS[1].hex()]),
        ([(PUT_ROW, 1, KEYS[4], OLD), (DELETE_ROW, 1, KEYS[5])], 1, 6, [7, KEYS[5].hex()]),
    ]
    assert server.steps == [
        "check",
        "rest",
        0,
        "others",
        *(step for rows in (2, 4, 6) for step in ("check", rows, "others")),
    ]
    assert (row["undo"], [row[kind] for kind in COUNTS], row["returned"]) == (name, [1, 1, 1, 3], [])


def test_a_dry_run_writes_nothing_and_lists_only_rows_that_would_change(server):
    row = server.undo(dry_run=True, into="shop.look")
    assert [value["key"] for value in row["returned"]] == [0, 4, 5]
    assert (server.entries, list(server.catalog.tables), server.catalog.documents("undos")) == ([], [1], {})


def test_another_table_gets_each_row_that_would_be_there_and_who_may_read_it_is_told(server):
    server.catalog.apply((int(Kind.CREATE_DATABASE), "o", "open"))
    server.catalog.apply((int(Kind.PUT_SYSTEM), "users", "eve", {"permissions": {"databases": {"o": {"read": True}}}}))
    row = server.undo(into="open.look")
    assert [effect for rows, *_ in server.entries for effect in rows] == [
        (PUT_ROW, 2, KEYS[at], OLD) for at in (0, 1, 2, 4)
    ]
    told = ["User `eve` may read open.look, but not shop.items, where its rows come from."]
    assert row["opened"] == server.catalog.documents("undos")["u"]["opened"] == told
