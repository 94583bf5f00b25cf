"""A batch insert treats each document as an individual insert would."""

from math import inf
from random import Random
from typing import Any, Final

import pytest
from rethinkdb import r

from rewinddb.model.values.datum import loads
from rewinddb.reql.context.responses import DeferredResponse
from rewinddb.reql.execution import evaluator
from tests.model.awkward_rows import random_value
from tests.reql.conftest import SmallWorld
from tests.reql.tables.kit import response

DOCUMENTS: list[Any] = [
    {"id": 1, "a": "new"},
    {"id": 2, "a": "there already"},
    {"id": 1, "a": "twice in one insert"},
    {"id": None},
    {"a": "without a key"},
    {"id": "x" * 200},
    {"id": 3, "a": r.minval},
    {"id": 3, "a": "after an error"},
    {"id": r.now(), "time": True},
    {"id": [4, "a"], "list": [1, {"b": 2}]},
    {"id": 5.5},
    {"id": True},
]


@pytest.mark.parametrize("conflict", ["error", "replace", "update", None])
@pytest.mark.parametrize("return_changes", [False, True, "always"])
def test_batch_insert_matches_individual_inserts(world: Any, table: Any, conflict: Any, return_changes: Any) -> None:
    options = {} if conflict is None else {"conflict": conflict}
    for name in ("one", "many"):
        table(name, [{"id": 2, "old": True}, {"id": 9}])
    single = [
        world.run(r.table("one").insert(document, return_changes=return_changes, **options)) for document in DOCUMENTS
    ]
    many = world.run(r.table("many").insert(DOCUMENTS, return_changes=return_changes, **options))
    for counter in ("deleted", "errors", "inserted", "replaced", "skipped", "unchanged"):
        assert many[counter] == sum(result[counter] for result in single), counter
    assert many["first_error"] in [result.get("first_error") for result in single]
    assert len(many.get("changes", [])) == sum(len(result.get("changes", [])) for result in single)
    rows = [[row for row in world.run(r.table(name)) if "without" not in str(row)] for name in ("one", "many")]
    assert rows[0] == rows[1]
    assert len(many["generated_keys"]) == 1


@pytest.mark.slow
def test_insert_spanning_several_commits(run: Any, table: Any) -> None:
    table("t", [{"id": 1300, "old": True}])
    documents = [{"id": at % 1500} for at in range(2000)]
    result = run(r.table("t").insert(r.range(2000).map(lambda at: {"id": at % 1500}), conflict="error"))
    assert (result["inserted"], result["errors"]) == (1499, 501)
    assert run(r.table("t").insert(documents, conflict="update"))["unchanged"] == 2000
    assert run(r.table("t").get(1300)) == {"id": 1300, "old": True}


def test_a_write_hook_sees_every_document(run: Any, table: Any) -> None:
    table("t", [])
    run(r.table("t").set_write_hook(lambda context, old, new: new.merge({"hooked": True})))
    run(r.table("t").insert([{"id": at} for at in range(20)]))
    assert run(r.table("t").count(lambda row: row["hooked"])) == 20


def random_item(rng, oddity):
    """A row as drivers or imports send it. Few are invalid, or have a term."""
    row = {
        "id": rng.choice([rng.randrange(300), rng.randrange(300) / 2, None]),
        "z": random_value(rng),
        "a": 2**60 * rng.randrange(2),
    }
    if rng.random() < oddity:
        return rng.choice(
            [7, [1, [row]], {"$reql_type$": "TIME"}, {"id": [17, [1, 0]]}, {"id": 1, "a": {"$reql_type$": "X"}}]
        )
    if rng.random() < 0.5:
        return [1, row]
    return {"id": row["id"], "at": [99, ["2020-01-02T03:04:05Z"]], "list": [2, [1.0, {"b": -0.0, "a": "é"}]]}


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(20))
def test_rows_that_are_encoded_while_parsed_give_the_same_result(seed, monkeypatch):
    rng = Random(seed)
    options = [{}, {"conflict": "update"}, {"conflict": "replace"}, {"return_changes": "always"}]
    batches = [[random_item(rng, rng.choice([0, 0, 0.01])) for _ in range(size)] for size in (300, 2, 20, 20)]
    queries = [[56, [[15, ["t"]], [2, batch]], rng.choice(options)] for batch in batches]
    results = []
    for min_bytes in (0, inf):
        monkeypatch.setattr(evaluator, "MIN_QUERY_BYTES", min_bytes)
        world = SmallWorld()
        world.make_table("t", [])
        texts, write = [], world.data.writing
        world.data.writing = lambda table, query, texts=texts, write=write: (
            texts.append(query.text) or write(table, query)
        )
        answers = [response(world, query) for query in (*queries, r.table("t"))]
        results.append((answers, set(texts)))
    assert results[0] == results[1]


class TestLargeArrays:
    ROWS: Final = [{"id": at, "n": at % 7} for at in range(700)]

    def inserted(self, world: Any, query: Any) -> Any:
        answer = world.start(query, accepts_deferred=True)
        if type(answer) is DeferredResponse:
            answer.begin(lambda error, value=None: None)
            answer = answer.answer
        return loads(answer.items[0])

    @pytest.mark.parametrize("size", [255, 256, 257, 512, 513])
    def test_are_written_completely(self, world: Any, table: Any, size: int) -> None:
        table("t", [])
        assert self.inserted(world, r.table("t").insert(self.ROWS[:size]))["inserted"] == size
        assert world.run(r.table("t").order_by("id").coerce_to("array")) == self.ROWS[:size]

    def test_can_be_inserted_repeatedly(self, world: Any, table: Any) -> None:
        table("t", [])
        query = r.table("t").insert(self.ROWS)
        assert self.inserted(world, query)["inserted"] == 700
        again = self.inserted(world, query)
        assert (again["errors"], again["inserted"]) == (700, 0)
        assert self.ROWS[0] == {"id": 0, "n": 0}
        assert self.inserted(world, r.table("t").insert(self.ROWS, conflict="replace"))["unchanged"] == 700

    def test_are_kept_if_the_insert_runs_more_than_once(self, world: Any, table: Any) -> None:
        table("t", [])
        many = r.expr([1, 2, 3]).for_each(lambda _: r.table("t").insert(self.ROWS, conflict="update"))
        total = self.inserted(world, many)
        assert (total["inserted"], total["unchanged"], total["errors"]) == (700, 1400, 0)
        twice = r.do(r.expr(self.ROWS), lambda rows: r.table("t").insert(rows, conflict="update")["unchanged"])
        assert self.inserted(world, twice) == 700
