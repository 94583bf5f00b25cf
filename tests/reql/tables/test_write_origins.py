"""Every write path records its user and query in the log: inline, batched, `for_each` and soft writes."""

from typing import Any

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlPermissionError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW
from rewinddb.model.log.origin import OriginReader, QueryId
from rewinddb.reql.context.responses import DeferredResponse
from rewinddb.reql.tables.row_writer import MAX_BATCH_ROWS
from tests.reql.conftest import SmallWorld
from tests.reql.recording_log import RecordingLog

T, U = r.table("t"), r.table("u")
MANY = 2 * MAX_BATCH_ROWS + 3
MANY_ROWS = [{"id": 100 + at} for at in range(MANY)]
BOTH = [{"id": 1, "a": 5}, {"id": 6}]
INLINE = {"insert", "update", "delete", "soft"}
WRITES = {
    # name: (query, text, [(table, changed or deleted rows, of which new), ...])
    "insert": (T.insert({"id": 5}), 'r.table("t").insert({...})', [("t", 1, 1)]),
    "insert over a row": (T.insert({"id": 1, "a": 5}, conflict="replace"),
                          'r.table("t").insert({...}, {conflict: "replace"})', [("t", 1, 0)]),
    "update": (T.get(1).update({"a": 5}), 'r.table("t").get(...).update({a: ...})', [("t", 1, 0)]),
    "delete": (T.get(1).delete(), 'r.table("t").get(...).delete()', [("t", 1, 0)]),
    "soft": (T.get(1).update({"a": 5}, durability="soft"), 'r.table("t").get(...).update({a: ...})', [("t", 1, 0)]),
    "many rows": (T.insert(MANY_ROWS), 'r.table("t").insert([...])', [("t", MANY, MANY)]),
    "all rows": (T.update({"a": 5}), 'r.table("t").update({a: ...})', [("t", 3, 0)]),
    "new and old": (T.insert(BOTH, conflict="update"),
                    'r.table("t").insert([...], {conflict: "update"})', [("t", 2, 1)]),
    "loop": (
        r.expr([1, 2]).for_each(lambda x: [T.insert({"id": x + 10}), U.get(x).delete()]),
        None,
        [("t", 1, 1), ("u", 1, 0), ("t", 1, 1), ("u", 1, 0)],
    ),
}  # fmt: skip


@pytest.mark.parametrize("is_inline", [False, True], ids=["general", "inline"])
@pytest.mark.parametrize("name", WRITES)
@pytest.mark.parametrize("tags", [None, {"request": "9f31", "user": "ann"}], ids=["plain", "tagged"])
def test_log_records_user_and_query(name: str, is_inline: bool, tags: Any) -> None:
    options = {"tags": tags} if tags else {}
    query, text, expected = WRITES[name]
    log = RecordingLog()
    world = SmallWorld(log.machine, log)
    for table in "tu":
        world.make_table(table, [{"id": at, "a": 1} for at in (1, 2, 3)])
    world.run(T.get(99).delete())
    numbers = {table.table_id: table.name for table in world.machine.catalog.tables.values()}
    first = log.applied_index + 1
    if is_inline:
        body = ReQLEncoder().encode([1, query, options]).encode()
        with pytest.raises(ReqlPermissionError):  # compiles and caches the query without writing
            world.evaluator.start(body, world.context("nobody"))
        response: Any = world.evaluator.try_inline(body, world.context("admin"))
        assert (response is None) == (name not in INLINE)
        if response is None:
            return
        if isinstance(response, DeferredResponse):
            response.begin(lambda error: None)
    else:
        world.run(query, **options)
    reader = OriginReader()
    found: list[Any] = []
    for log_index, effects in log.entries:
        for part in reader.read(log_index, effects):
            if log_index < first:
                continue
            assert (part.query, part.tags) == (QueryId(first), tags)
            assert part.origin[:2] == ("admin", "127.0.0.1")
            assert text is None or part.origin.text == text
            assert {effect[0] for effect in part.effects} <= {PUT_ROW, DELETE_ROW}
            found.append((numbers[part.effects[0][1]], len(part.effects), part.new))
    if name == "many rows":
        found = [("t", sum(rows for _, rows, _ in found), sum(new for *_, new in found))]
    assert found == expected
