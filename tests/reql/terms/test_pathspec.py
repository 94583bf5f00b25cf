"""`projector` and `unprojector` match `project` and `unproject`."""

from types import SimpleNamespace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlError
from rewinddb.model.pacing import never_yield
from rewinddb.reql.terms.pathspec import parse_paths, project, projector, unproject, unprojector

NAMES = st.sampled_from(["a", "b", "c"])
TIME = {"$reql_type$": "TIME", "epoch_time": 1, "timezone": "+00:00"}
DATA = st.recursive(
    st.sampled_from([None, True, 1, "a", TIME]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=12,
)
PATHS = st.recursive(
    NAMES, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner | st.just(True), max_size=3)
)


def outcome(call: Any, *arguments: Any) -> Any:
    try:
        return call(*arguments)
    except ReqlError as error:
        return type(error).__name__, error.message


@given(DATA, PATHS)
def test_compiled_selectors_match_direct_ones(datum: Any, raw: Any) -> None:
    spec, env = parse_paths(raw), SimpleNamespace(pace=never_yield)
    assert outcome(projector(spec, env), datum) == outcome(project, datum, spec)
    assert outcome(unprojector(spec, env), datum) == outcome(unproject, datum, spec)
