"""Each operation on a row's text agrees with the same operation on the decoded row."""

import tracemalloc
from random import Random

import pytest

from rewinddb.model.values.datum import dumps, loads, merge
from rewinddb.model.values.lazy_row import (
    LENGTH,
    MIN_LAZY_BYTES,
    LazyRowCache,
    decode_members,
    differing_fields,
    lazy_row,
    merged_texts,
    path_tree,
    split_rows,
)
from tests.model.awkward_rows import NAMES, PSEUDO_TYPES, random_object, random_path, random_row, stored_forms

PAD = "x" * MIN_LAZY_BYTES


def at_path(value, path):
    """The text of the value at a path, or of the value at which a step fails. A pseudo-type has no fields."""
    for number, step in enumerate(path):
        if isinstance(value, list) and step is LENGTH:
            return len(value)
        is_field = isinstance(value, dict) and step in value and "$reql_type$" not in value
        if not is_field and not (isinstance(value, list) and isinstance(step, int) and step < len(value)):
            return number, number and dumps(value)
        value = value[step]
    return dumps(value)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(20))
def test_operations_match_those_on_values(seed):
    rng = Random(seed)
    for key in range(15):
        row, other, names = random_row(rng, key), random_object(rng), rng.sample(NAMES, 5)
        paths = [random_path(rng, row) + rng.choice([(), (), (LENGTH,)]) for _ in range(rng.randrange(1, 5))]
        replaced = dumps({name: value for name, value in row.items() if name not in names} | other)
        assert lazy_row(dumps(row)).replaced(names, dumps(other)) == replaced
        differing = {name for name in NAMES if dumps([row.get(name, PAD)]) != dumps([loads(replaced).get(name, PAD)])}
        assert set(differing_fields(frozenset(NAMES), dumps(row), replaced)) == differing
        small = [dumps({name: rng.choice([1, True, [name]]) for name in rng.sample(NAMES, 9)}) for _ in range(2)]
        for name in NAMES:
            is_same = len({dumps(loads(text).get(name)) for text in small}) == 1
            assert list(differing_fields(frozenset([name]), *small)) == ([] if is_same else [name])
        for text in stored_forms(row):
            lazy = lazy_row(text)
            part = lazy.read(path_tree(paths))
            assert [at_path(part, path) for path in paths] == [at_path(row, path) for path in paths]
            assert dumps({name: lazy.field(name) for name in lazy.members}) == dumps(row)
            assert dumps(loads(lazy.replaced(names, dumps(other)))) == replaced
            assert differing <= set(differing_fields(frozenset(NAMES), text, replaced))
            left, right = split_rows([text, dumps(other)])
            assert dumps(decode_members(left, list(row)[1:])) == dumps(dict(list(row.items())[1:]))
            if any(isinstance(row.get(name), dict) and isinstance(other[name], dict) for name in other):
                assert merged_texts([(left, right)]) is None
            else:
                assert dumps(loads(*merged_texts([(left, right)]))) == dumps(merge(row, other))


def test_only_the_paths_are_decoded():
    row = lazy_row(dumps({"a": {"b": [{"c": 1, "d": PAD}, 2, 3], "e": PAD}, "f": [PAD, 4], "g": 5}))
    tree = path_tree([("a", "b", 0, "c"), ("f", LENGTH), ("none",)])
    assert row.read(tree) == row.read_small(tree, 10) == {"a": {"b": [{"c": 1}, None, None]}, "f": [None, None]}
    assert row.read_small(path_tree([("a", "none")]), 10) is None


@pytest.mark.parametrize("text", [b"{}", dumps([PAD]), dumps({"a": PAD})[:-1], dumps({**PSEUDO_TYPES[3], "a": PAD})])
def test_other_texts_are_not_lazy(text):
    assert lazy_row(text) is None


@pytest.mark.parametrize("text", [b"", b"[1]", b"{", b'{"n":\xff}'])
def test_undecodable_row_differs_in_all_fields_and_is_not_split(text):
    assert set(differing_fields(frozenset("nm"), b'{"n":1,"m":1}', text)) == {"n", "m"}
    assert split_rows([b"{}", text]) is None


def test_cache_finds_a_row_by_its_whole_text():
    cache = LazyRowCache(1 << 20)
    one, other = (dumps({"a": PAD, "n": n, "z": PAD}) for n in (1, 2))
    assert cache.get(one) is cache.get(bytes(bytearray(one)))
    assert [cache.get(text).field("n") for text in (one, other, one)] == [1, 2, 1]


def test_cache_counts_the_memory_of_texts_and_offsets():
    limit = 1 << 19
    cache, counts = LazyRowCache(limit), {f"user {n}": n for n in range(400)}
    tracemalloc.start()
    try:
        for key in range(20):
            cache.get(dumps({"counts": counts, "id": key})).read({"counts": {"user 1": None}})
        held_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert limit // 2 < held_bytes < 1.1 * cache.used_bytes
    assert cache.used_bytes <= limit
    cache.resize(0)
    assert cache.used_bytes == 0
