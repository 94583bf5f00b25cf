"""Resource limits: compile time is linear in the number of terms, and value sizes are bounded."""

import sys
from typing import Any

import orjson
import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlCompileError, ReqlError, ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.model.values.json_size import CHECK_JSON_SIZE, MAX_SHOWN_BYTES, MAX_TEXT_BYTES
from rewinddb.reql import terms as _terms  # noqa: F401  (fills the registry)
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.compilation.index_functions import compile_function, index_values
from rewinddb.reql.context.responses import QueryContext
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.terms.regex import MIN_THREADED_WORK
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from tests.call_tracing import trace

TERMS = (Term.FUNCALL, Term.FUNC, Term.MAKE_ARRAY, Term.VAR, Term.ADD, Term.FOLD, Term.RANGE, Term.FORMAT)
FUNCALL, FUNC, MAKE_ARRAY, VAR, ADD, FOLD, RANGE, FORMAT = map(int, TERMS)


def nested_calls(depth: int) -> Any:
    """r.do(1, lambda a: r.do(1, lambda b: ... ))"""
    raw: Any = [VAR, [depth]]
    for name in range(depth, 0, -1):
        raw = [FUNCALL, [[FUNC, [[MAKE_ARRAY, [name]], raw]], 1]]
    return raw


def nested_objects(depth: int) -> Any:
    raw: Any = [ADD, [1, 1]]
    for _ in range(depth):
        raw = {"a": raw, "b": [MAKE_ARRAY, [1, 2]]}
    return raw


def flat_sum(count: int) -> Any:
    return [ADD, [[ADD, [1, 1]] for _ in range(count)]]


def steps_of(raw: Any) -> int:
    """Counts the Python lines executed to compile it."""
    count = 0

    def note(frame: Any, event: str, argument: Any) -> Any:
        nonlocal count
        count += 1
        return note

    trace(lambda: Compiler().compile_query(raw), note)
    return count


@pytest.mark.parametrize("make", [nested_calls, nested_objects, flat_sum])
def test_compile_time_is_linear(make: Any) -> None:
    assert steps_of(make(60)) < 2.3 * steps_of(make(30))


@pytest.mark.slow
def test_compiler_yields() -> None:
    yields: list[None] = []
    Compiler(lambda: yields.append(None)).compile_query(flat_sum(1000))
    assert len(yields) > 30


def test_number_of_terms_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rewinddb.reql.compilation.compiler.MAX_TERMS", 2000)
    monkeypatch.setattr("rewinddb.reql.compilation.compiler.LARGE_TERMS", 100)
    Compiler().compile_query(flat_sum(500))
    compiler = Compiler()
    with pytest.raises(ReqlResourceLimitError, match="2000"):
        compiler.compile_query(flat_sum(1000))
    assert compiler._term_count < 200, "the rest is only counted"


SHARED = [
    r.expr({}).merge({"n": r.range(40).fold([1], lambda value, _: [value, value])}),
    r.range(40).fold(1, lambda value, _: [value, value]),
    r.range(40).fold({}, lambda value, _: {"a": value, "b": value}),
    r.range(30000).coerce_to("array").do(lambda value: r.range(30000).map(lambda _: value).coerce_to("array")),
    r.range(40).fold(1, lambda value, _: [value, value]).to_json_string(),
    r.range(40).fold(1, lambda value, _: [value, value]).coerce_to("string"),
    r.range(40).fold("0123456789", lambda value, _: value + value),
    [FOLD, [[RANGE, [40]], "0123456789", [FUNC, [[MAKE_ARRAY, [1, 2]], [FORMAT, ["{a}{a}", {"a": [VAR, [1]]}]]]]]],
]


@pytest.mark.parametrize("query", SHARED, ids=range(len(SHARED)))
def test_value_with_shared_parts_hits_the_size_limit(run: Any, query: Any) -> None:
    with pytest.raises(ReqlResourceLimitError, match=f"A value over size limit `{MAX_TEXT_BYTES}` bytes"):
        run(query)


def test_error_about_a_huge_value_is_short(run: Any) -> None:
    query = r.range(40).fold({}, lambda value, _: {"a": value, "b": value})["zz"]
    with pytest.raises(ReqlError) as caught:
        run(query)
    assert caught.value.message.startswith("No attribute `zz` in object:\nA value over size limit")


@pytest.mark.slow
def test_message_omits_a_large_value(run: Any) -> None:
    """Formatting a message cannot yield. A value that the query requests is still formatted."""
    doubled = r.range(18).fold({}, lambda value, _: {"a": value, "b": value})
    with pytest.raises(ReqlError) as caught:
        run(doubled["zz"])
    assert caught.value.message == f"No attribute `zz` in object:\nA value over size limit `{MAX_SHOWN_BYTES}` bytes."
    with pytest.raises(ReqlError, match=r"^Cannot perform bracket on a non-object non-sequence `A value over size"):
        run(r.expr("x" * (MAX_SHOWN_BYTES + 1))["zz"])
    assert len(run(doubled.info()["value"])) > MAX_SHOWN_BYTES


def test_json_with_too_many_values_is_rejected(run: Any) -> None:
    text = r.range(20).fold("{},{},{},", lambda value, _: value + value)
    with pytest.raises(ReqlResourceLimitError, match="The JSON text has more than 4000000 values"):
        run(r.json(r.expr("[") + text + "{}]"))


def test_split_stops_at_the_array_limit(run: Any) -> None:
    assert run(r.expr("a b c ").split(), array_limit=3) == ["a", "b", "c"]
    for text in ("a b c d", "a b c" + " d" * 1000):
        with pytest.raises(ReqlResourceLimitError, match="Array over size limit `3`"):
            run(r.expr(text).split(), array_limit=3)


def test_queries_without_functions_are_not_measured(run: Any) -> None:
    run(r.expr([1]).map(lambda item: item))
    assert CHECK_JSON_SIZE.get()
    run(r.expr([1]))
    assert not CHECK_JSON_SIZE.get()


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        ("(a|b)?" * 50_000, "aaa"),  # the pattern length
        ("(a|b)?" * 10_000, "aaa"),  # the memory for its groups
        ("(a?){1000}" * 20 + "b", "a" * 100_000),  # the search time
    ],
)
def test_expensive_regex_is_rejected(run: Any, pattern: str, text: str) -> None:
    with pytest.raises(ReqlResourceLimitError, match="The regular expression"):
        run(r.expr(text).match(pattern))


def test_long_search_runs_in_a_thread(run: Any, world: Any) -> None:
    ran = []

    class Threads:
        def run(self, env: Any, work: Any) -> Any:
            ran.append(None)
            return work()

    world.threads = Threads()
    assert run(r.expr("a" * MIN_THREADED_WORK + "b").match("b$")["start"]) == MIN_THREADED_WORK
    assert run(r.expr("ab").match("b$")["start"]) == 1
    assert len(ran) == 1

    ran.clear()
    words = "|".join(f"word{n}x" for n in range(1000, 9000, 79))
    world.make_table(
        "t", [{"id": n, "a": {"text": f"{'é ' * 5000}word{1000 + 79 * (n % 3) * 0.5:.0f}x"}} for n in range(96)]
    )
    found = r.table("t").coerce_to("array").filter(lambda row: row["a"]["text"].match(words))["id"]
    assert sorted(run(found)) == [n for n in range(96) if n % 3 != 1]
    assert 0 < len(ran) < 24, "the rows of a chunk share a thread"


@pytest.mark.slow
def test_index_function_over_the_step_limit_skips_its_row() -> None:
    function = compile_function(orjson.loads(ReQLEncoder().encode(r.expr(lambda row: r.range(row["n"]).count()))))
    assert index_values(function, multi=False, row={"n": 1000}) == [1000]
    assert index_values(function, multi=False, row={"n": 10**12}) == []
    assert index_values(function, multi=False, row={"n": 1000}) == [1000]


CALLS = 2000
CHAINS = {
    "add": ("1", "[24,[", ",1]]"),
    "merge": ("{}", "[35,[", ',{"a":1}]]'),
    "pluck": ('{"a":1}', "[33,[", ',"a"]]'),
    "default": ("1", "[92,[", ",1]]"),
    "filter": ("[173,[3]]", "[39,[", ",true]]"),
    "limit": ("[173,[3]]", "[71,[", ",5]]"),
    "slice": ("[173,[3]]", "[30,[", ",0,2]]"),
    "union": ("[173,[3]]", "[44,[", ",[173,[0]]]]"),
    "order_by": ('[2,[{"a":1}]]', "[41,[", ',"a"]]'),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CHAINS)
def test_a_chain_may_have_2000_calls(world: Any, name: str) -> None:
    first, call, end = CHAINS[name]
    body = f"[1,{call * CALLS}{first}{end * CALLS}]".encode()
    context = QueryContext("admin", ("127.0.0.1", 0), 1, world.fibers)
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(RECURSION_LIMIT)  # the server's
    try:
        assert world.evaluator.start(body, context).items
    finally:
        sys.setrecursionlimit(limit)


@pytest.mark.parametrize(
    "term",
    [
        "[69,[[2,1],1]]", "[69,[[2,null],1]]", "[69,[[2],1]]", "[64,[[69,[[1],1]],1]]", "[69,[[1,1],1]]",
        '[140,[[15,[[1.5,["d"]],"t"]],{}]]', "[132,[[1.5,[1]]]]", "[[1],[2]]", "[null,[1]]", "[1.5]",
    ],
)  # fmt: skip
def test_malformed_term_is_a_query_error(world: Any, term: str) -> None:
    context = QueryContext("admin", ("127.0.0.1", 0), 1, world.fibers)
    with pytest.raises((ReqlCompileError, ReqlQueryLogicError)):
        world.evaluator.start(f"[1,{term}]".encode(), context)
