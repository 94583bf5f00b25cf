"""Writes over selections beside other writers, erasures and failovers. The log must show that each was right.

Every query has a number in its tags, and a model in Python. Afterwards, each version of a row in the log is compared
with what the model of its query makes of the version before it.
"""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count
from typing import Any, NamedTuple

import orjson
import pytest
from rethinkdb import errors, r

from integration.kit.clusters import Cluster, Faults
from integration.kit.raw_driver import encode
from integration.kit.vaults import job
from integration.kit.waiting import wait_until
from rewinddb.model.errors import ReqlError
from rewinddb.model.log.effect import decode, row_changes
from rewinddb.model.log.origin import OriginReader
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import iter_terms
from rewinddb.reql.syntax.registry import TERMS
from rewinddb.reql.syntax.traits import ADMINISTERS, MAY_WAIT_FOREVER, WRITES_ROWS
from rewinddb.wal import inspection
from rewinddb.wal.record import Kind
from tests.reql.conftest import SmallWorld

pytestmark = pytest.mark.not_deployed("it reads a member's log")

T = r.table("t")
ROWS = 700
COLORS = ("red", "green", "blue")
LOST = (errors.ReqlAvailabilityError, errors.ReqlDriverError, OSError)


class Selection(NamedTuple):
    term: Any
    matches: Any  # the model of its conditions


class Write(NamedTuple):
    term: Any
    matches: Any  # None if it names its row by key
    apply: Any  # from the old row to the new one, without `token`


def new_fields(rng):
    place = {"$reql_type$": "GEOMETRY", "type": "Point", "coordinates": [rng.randrange(4) * 10, 0]}
    tags, due = rng.sample(COLORS, rng.randrange(3)), rng.choice([None, 1, 2])
    return {"n": rng.randrange(10), "color": rng.choice(COLORS), "tags": tags, "due": due, "at": place}


def new_row(rng, key):
    return {"id": key, "count": 0, "padding": "x" * rng.choice([10, 3000]), **new_fields(rng)}


def source(rng):
    low, color, x = rng.randrange(8), rng.choice(COLORS), rng.randrange(4) * 10
    return rng.choice(
        [
            Selection(T, lambda row: True),
            Selection(T.between(100, 600), lambda row: 100 <= row["id"] < 600),
            Selection(T.between(low, low + 5, index="n"), lambda row: low <= row["n"] < low + 5),
            Selection(T.order_by(index=r.desc("due")), lambda row: row["due"] is not None),
            Selection(T.between(low, r.maxval, index="n").order_by("color", index="n"), lambda row: row["n"] >= low),
            Selection(T.get_all(*range(0, ROWS, 3)), lambda row: row["id"] % 3 == 0),
            Selection(T.get_all(color, index="tags"), lambda row: color in row["tags"]),
            Selection(
                T.get_intersecting(r.circle([x, 0], 1000), index="at"), lambda row: row["at"]["coordinates"][0] == x
            ),
        ]
    )


def narrowed(rng, selection):
    rows, color, limit = selection.term, rng.choice(COLORS), rng.choice([1, 30, ROWS])
    term, matches = rng.choice(
        [
            (rows.filter({"color": color}), lambda row: row["color"] == color),
            (rows.filter(lambda row: row["n"].mod(2).eq(0)), lambda row: row["n"] % 2 == 0),
            (rows.filter(lambda row: T.count().ge(0) & row["color"].ne(color)), lambda row: row["color"] != color),
            (rows.has_fields("due"), lambda row: row["due"] is not None),
            (rows.difference([{"id": -1}]), None),
            (rows.order_by(r.desc("n")), None),
            (rows.limit(limit), None),
            (rows.skip(2), None),
            (rows.slice(1, limit + 1), None),
            (rows.sample(limit), None),
            (rows.coerce_to("SELECTION<STREAM>"), None),
            (rows.default([]), None),
            (r.branch(True, rows, []), None),
            (r.do(0, lambda _: rows), None),
        ]
    )
    return Selection(term, lambda row: selection.matches(row) and (matches is None or matches(row)))


def random_selection(rng):
    if rng.random() < 0.1:
        return Selection(rng.choice([T.min, T.max])(index="due"), lambda row: row["due"] is not None)
    selection = source(rng)
    for _ in range(rng.randrange(4)):
        selection = narrowed(rng, selection)
    if rng.random() < 0.2:
        return selection._replace(term=selection.term.nth(0) if rng.random() < 0.5 else selection.term[0])
    return selection


def selection_write(rng):
    (rows, matches), fields = random_selection(rng), new_fields(rng)
    options = {"return_changes": rng.choice([False, False, True]), "durability": rng.choice(["hard", "soft"])}
    fields = rng.choice([{name: fields[name]} for name in ("n", "color", "tags", "at")] + [{"due": 1}])

    def counted(row):
        return row | fields | {"count": row["count"] + 1}

    def change(row):
        return r.expr(fields).merge({"count": row["count"] + 1})

    def with_token(row):
        return row.merge(change(row), {"token": r.uuid()})

    if rng.random() < 0.1:
        key = rng.randrange(20)  # a part of the rows, so that the table never becomes empty
        rows, matches = narrowed(rng, source(rng))
        return Write(rows.filter(r.row["id"].mod(20).eq(key)).delete(**options), matches, lambda row: None)
    term, apply = rng.choice(
        [
            (rows.update(change, **options), counted),
            (rows.replace(lambda row: row.merge(change(row)), **options), counted),
            (rows.update(fields | {"token": r.uuid()}, non_atomic=True, **options), lambda row: row | fields),
            (rows.replace(with_token, non_atomic=True, **options), counted),
        ]
    )
    return Write(r.range(2).for_each(lambda _: term) if rng.random() < 0.2 else term, matches, apply)


def write_by_key(rng):
    row = new_row(rng, rng.randrange(ROWS))
    fields = new_fields(rng)
    return rng.choice(
        [
            Write(T.get(row["id"]).update(fields), None, lambda old: old | fields),
            Write(T.get(row["id"]).update(fields), None, lambda old: old | fields),
            Write(T.insert(row), None, lambda old: row),
            Write(T.get(row["id"]).delete() if rng.random() < 0.2 else T.insert(row), None, None),
        ]
    )


class Clients:
    """Runs generated writes on any member."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.writes = {}
        self.skipped = self.answered = 0
        self.ended = threading.Event()
        self._numbers = count()

    def run(self, seed, generate):
        rng = random.Random(seed)
        while not self.ended.wait(0.01):
            with suppress(*LOST), rng.choice(self.cluster.members).connect(timeout_s=5) as conn:
                for _ in range(30):
                    self._run_one(generate(rng), conn)

    def _run_one(self, write, conn):
        number = str(next(self._numbers))
        self.writes[number] = write
        try:
            result = write.term.run(conn, tags={"write": number})
        except errors.ReqlNonExistenceError as error:
            assert error.message.startswith("Index out of bounds")  # `nth` of an empty selection
            return
        if write.matches is not None:
            assert not result["errors"] and not result["inserted"], (write.term, result)
            self.skipped += result["skipped"]
            self.answered += 1


def wrong_versions(log_directory, writes, has_hook):
    """Yields (query, old row, new row) for each write in the log that its model does not explain."""
    log, origins, rows = inspection.scan(log_directory), OriginReader(), {}
    assert log.log_state.first_index == 1
    for record in log.entries(1):
        effects = decode(record.payload).effects if record.payload and record.kind == Kind.ENTRY else []
        for part in origins.read(record.log_index, effects):
            write = writes[part.tags["write"]] if part.tags else None
            for _, key, text in row_changes(part.effects):
                old, rows[key] = rows.get(key), None if text is None else orjson.loads(text)
                if write is None or write.apply is None:
                    continue
                if write.matches is not None and (old is None or not write.matches(old)):
                    yield write.term, old, rows[key]
                    continue
                expected = write.apply(old)
                if has_hook and expected is not None:
                    expected |= {"version": (old or {}).get("version", 0) + 1}
                if without_token(expected) != without_token(rows[key]):
                    yield write.term, old, rows[key]


def without_token(row):
    return row and row | {"token": None}


def count_versions(context, old, new):
    return r.branch(new.eq(None), None, new.merge({"version": old["version"].default(0) + 1}))


@pytest.mark.timeout(900)
def test_each_version_follows_from_one_that_matched(tmp_path, rng, rounds):
    has_hook = rng.random() < 0.3
    with closing(Cluster(tmp_path, is_proxied=False, election_timeout_ms=None)) as cluster:
        with cluster.grow(3).leader().connect() as conn:
            r.table_create("t").run(conn)
            for name, options in {"n": {}, "due": {}, "tags": {"multi": True}, "at": {"geo": True}}.items():
                T.index_create(name, **options).run(conn)
            T.insert([new_row(rng, key) for key in range(ROWS)]).run(conn)
            T.index_wait().run(conn)
            if has_hook:
                T.set_write_hook(count_versions).run(conn)
        clients, faults = Clients(cluster), Faults(cluster, rng)
        with ThreadPoolExecutor(6) as threads:
            runs = [threads.submit(clients.run, rng.random(), kind) for kind in [selection_write, write_by_key] * 3]

            def wait_for_writes():
                goal = clients.answered + 12
                wait_until(lambda: clients.answered >= goal or any(run.done() for run in runs), "more writes")

            try:
                for _ in range(rounds):
                    wait_for_writes()
                    with suppress(*LOST), cluster.leader().connect() as conn:
                        job(conn, "erasures", table="test.t", keys=rng.sample(range(ROWS), 20))
                    wait_for_writes()
                    faults.one(rng.choice([faults.kill, faults.transfer]))
                wait_for_writes()
            finally:
                clients.ended.set()
            for run in runs:
                run.result()
        leader = cluster.leader()
        leader.kill()
        assert list(wrong_versions(leader.folder / "log", clients.writes, has_hook))[:3] == []
        assert clients.skipped, "no write met a row that had changed"


def terms_that_yield_selections():
    """Tries each term with a table or a selection, and with some usual arguments."""
    world = SmallWorld()
    world.make_table("t", [{"id": 0, "n": 0}])
    world.run(T.index_create("at", geo=True))
    table, rows, point = (orjson.loads(encode(term))[1] for term in (T, T.filter({"n": 0}), r.point(0, 0)))
    function = [Term.FUNC, [[Term.MAKE_ARRAY, [1]], True]]
    later = [[], [0], ["n"], ["SELECTION<STREAM>"], [function], [[Term.MAKE_ARRAY, []]], [point], [0, 1], [rows, rows]]
    calls = [[first, *others] for first in (table, rows) for others in later]
    calls.append([[Term.FUNC, [[Term.MAKE_ARRAY, []], rows]]])
    for spec in TERMS.values():
        if spec.traits & (ADMINISTERS | WRITES_ROWS | MAY_WAIT_FOREVER):
            continue
        for arguments in calls:
            for options in [{}, {"index": "id"}, {"index": "at"}] if "index" in spec.optargs else [{}]:
                with suppress(ReqlError):
                    kind = world.run([Term.TYPE_OF, [[spec.id, arguments, options]]])
                    if kind.startswith(("SELECTION", "TABLE_SLICE")):
                        yield spec.id


def test_every_term_that_yields_a_selection_takes_part():
    """Add a new term to `source` or `narrowed`."""
    rng = random.Random(1)
    used = {term[0] for _ in range(400) for term in iter_terms(orjson.loads(encode(random_selection(rng).term))[1])}
    by_key = {Term.GET, Term.CONFIG, Term.STATUS}
    found = set(terms_that_yield_selections())
    assert {Term.FILTER, Term.GET_INTERSECTING, Term.SAMPLE, Term.MIN} < found
    # No driver sends the first. The others fail on each row, since a geometry cannot have a primary key.
    assert found - used - by_key == {Term.BETWEEN_DEPRECATED, Term.INCLUDES, Term.INTERSECTS}
