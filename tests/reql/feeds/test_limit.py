"""Feeds on ranges that contain a row several times, and feeds on `order_by(...).limit(n)`."""

import random
from typing import Any

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.reql.feeds import ranking
from tests.reql.feeds.draining import drain, open_and_drain, write_and_drain
from tests.reql.feeds.kit import Server, T

SEQUENCE, LIMIT, STATES = 1, 3, 5


@pytest.fixture
def server() -> Server:
    server = Server()
    server.world.make_table("m", [])
    server.write(M.index_create("a", multi=True))
    server.write(M.index_wait())
    return server


M = r.table("m")


def ids(elements: list[Any]) -> list[tuple[Any, Any]]:
    def name(row: Any) -> Any:
        return None if row is None else row["id"]

    return [(name(element["old_val"]), name(element["new_val"])) for element in elements]


@pytest.mark.parametrize(
    ("selection", "steps"),
    [
        (M.get_all(1, 1), [[(None, 1)] * 2, [(1, 1)] * 2, [(1, None)] * 2]),
        (M.get_all(7, index="a"), [[(None, 1)] * 2, [(1, 1), (1, None)], [(1, None)]]),
        (M.get_all(7, 7, index="a"), [[(None, 1)] * 4, [(1, 1)] * 2 + [(1, None)] * 2, [(1, None)] * 2]),
        (M.between(7, 9, index="a"), [[(None, 1)] * 3, [(1, 1)] * 2 + [(1, None)], [(1, None)] * 2]),
        (M.between(8, 9, index="a"), [[(None, 1)], [(1, 1)], [(1, None)]]),
    ],
)
def test_change_is_reported_once_per_matching_entry(server: Server, selection: Any, steps: list[Any]) -> None:
    driver, _ = open_and_drain(server, selection.changes())
    changes = M.insert({"id": 1, "a": [7, 8, 7]}), M.get(1).update({"a": [8, 7]}), M.get(1).delete()
    for change, expected in zip(changes, steps, strict=True):
        assert ids(write_and_drain(server, driver, change)) == expected


def test_squash_reports_a_row_once(server: Server) -> None:
    driver, _ = open_and_drain(server, M.between(7, 9, index="a").changes(squash=True))
    assert ids(write_and_drain(server, driver, M.insert({"id": 1, "a": [7, 8, 7]}))) == [(None, 1)]
    assert ids(write_and_drain(server, driver, M.get(1).update({"a": [8]}))) == [(1, 1)]


def test_feed_of_a_union_has_one_state(server: Server) -> None:
    driver = server.connect()
    options = {"include_initial": True, "include_states": True}
    server.write(M.insert({"id": 1, "a": [1]}))
    whole = M.filter({"id": 1}).union(M.filter({"id": 2})).changes(**options)
    elements = driver.open_feed(1, whole)
    assert [element.get("state") for element in elements] == ["initializing", None, "ready"]
    elements = driver.open_feed(2, M.filter({"id": 1}).changes(**options).union(M.filter({"id": 2}).changes(**options)))
    assert sorted(element.get("state", "") for element in elements) == ["", *["initializing"] * 2, *["ready"] * 2]


def test_unrecognizable_state_is_reported_per_feed(server: Server) -> None:
    _, elements = open_and_drain(server, M.union(M).changes(include_states=True).pluck("new_val"))
    assert elements == [{}, {}]
    _, elements = open_and_drain(server, M.union(M).changes(include_states=True).merge({"more": 1}))
    assert elements == [{"state": "ready", "more": 1}]


@pytest.mark.parametrize(
    ("feed", "notes"),
    [
        (T.changes(include_states=True), [SEQUENCE, STATES]),
        (T.changes(include_states=True).pluck("state"), [SEQUENCE, STATES]),
        (T.changes(include_states=True).limit(5), [SEQUENCE]),
        (T.union(T).changes(include_states=True), [SEQUENCE]),
        (T.order_by(index="id").limit(2).changes(include_states=True).limit(9), [LIMIT]),
    ],
)
def test_states_are_noted_only_for_a_root_feed(server: Server, feed: Any, notes: list[int]) -> None:
    driver = server.connect()
    driver.send(1, ReQLEncoder().encode([1, feed]).encode())
    [(_, response)] = driver.read_responses()
    assert response["n"] == notes


@pytest.mark.parametrize(
    ("feed", "message", "path"),
    [
        (T.get(1).changes(include_offsets=True), "Cannot include offsets for point subs.", []),
        (T.changes(include_offsets=True), "Cannot include offsets for range subs.", []),
        (T.between(3, 1).changes(include_offsets=True), "Cannot include offsets for empty subs.", []),
        (T.between(3, 1).order_by(index="id").limit(2).changes(), "Cannot call `changes` on an eager stream.", [0, 0]),
        (T.between(3, 3).limit(2).changes(), "Cannot call `changes` on an eager stream.", [0, 0]),
        (T.limit(2).changes().map(lambda row: row), "Cannot get changes on the first elements of an unordered", []),
        (T.get_all(1, index="no").limit(2).changes(), "Cannot get changes on the first elements of an unordered", []),
        (T.order_by(index="no").limit(2).changes(), "Index `no` was not found on table `test.t`.", []),
        (T.max(index="no").changes(), "Index `no` was not found on table `test.t`.", []),
        (T.get(1).changes().count(), "Cannot call a terminal (`reduce`, `count`, etc.) on an infinite stream", [0, 0]),
    ],
)
def test_unsupported_feeds_are_rejected(server: Server, feed: Any, message: str, path: list[int]) -> None:
    driver = server.connect()
    driver.send(1, ReQLEncoder().encode([1, feed]).encode())
    [(_, response)] = driver.read_responses()
    assert response["r"][0].startswith(message)
    assert response["b"] == path


def test_limit_feed_reports_each_step(server: Server) -> None:
    driver, _ = open_and_drain(server, T.order_by(index="id").limit(3).changes(include_offsets=True))
    elements = write_and_drain(
        server, driver, T.get(1).delete(), T.insert({"id": -1}), T.get(2).update({"a": 9}), T.get(8).delete()
    )
    assert ids(elements) == [(1, 3), (3, -1), (2, 2)]
    assert [(element["old_offset"], element["new_offset"]) for element in elements] == [(1, 2), (2, 0), (2, 2)]


def test_limit_feed_by_primary_key_reports_the_net_effect_of_a_batch(server: Server) -> None:
    driver, _ = open_and_drain(server, T.order_by(index="id").limit(3).changes(include_offsets=True))
    inserted_and_deleted = T.insert([{"id": -1}, {"id": -1}], conflict=lambda key, old, new: None)
    assert write_and_drain(server, driver, inserted_and_deleted) == []
    elements = write_and_drain(server, driver, T.insert([{"id": -2 - at} for at in range(200)]))
    assert ids(elements) == [(0, -199), (1, -200), (2, -201)]
    rows_seen = [{"id": 0, "a": 0}, {"id": 1, "a": 1}, {"id": 2, "a": 2}]
    for element in elements:
        assert rows_seen.pop(element["old_offset"]) == element["old_val"]
        rows_seen.insert(element["new_offset"], element["new_val"])
    assert [row["id"] for row in rows_seen] == [-201, -200, -199]
    elements = write_and_drain(server, driver, T.get_all(-201, -199).delete(), T.insert([{"id": -500}, {"id": -400}]))
    assert ids(elements) == [(-201, -197), (-199, -198), (-198, -400), (-197, -500)]


def test_writes_sharing_a_log_entry_are_reported_separately(server: Server) -> None:
    driver, _ = open_and_drain(server, T.order_by(index="id").limit(1).changes())
    server.world.feeds.is_shared = lambda log_index: True
    assert ids(write_and_drain(server, driver, T.insert([{"id": -1}, {"id": -2}]))) == [(0, -1), (-1, -2)]


def test_squashed_limit_feed_reports_the_net_effect(server: Server) -> None:
    driver, _ = open_and_drain(server, T.order_by(index="id").limit(3).changes(squash=True))
    elements = write_and_drain(server, driver, T.get(1).delete(), T.insert({"id": -1}), T.get(8).delete())
    assert ids(elements) == [(1, -1)]


def test_limit_feed_follows_its_index_through_a_rename(server: Server) -> None:
    driver, _ = open_and_drain(server, M.order_by(index="a").limit(2).changes(squash=True))
    server.write(M.index_rename("a", "b"))
    server.write(M.index_create("a", r.row["other"]))
    assert ids(write_and_drain(server, driver, M.insert({"id": 1, "a": 1}))) == [(None, 1)]


def test_multi_index_entry_can_displace_another_of_the_same_row(server: Server) -> None:
    server.write(M.insert([{"id": 1, "a": [0, 4]}, {"id": 2, "a": [4, 0]}, {"id": 3, "a": [1]}]))
    driver, _ = open_and_drain(server, M.order_by(index="a").limit(2).changes())
    [element] = write_and_drain(server, driver, M.get(2).update({"a": [-1, 5]}))
    assert element == {"old_val": {"id": 2, "a": [4, 0]}, "new_val": {"id": 2, "a": [-1, 5]}}
    elements = write_and_drain(server, driver, M.insert({"id": 4, "a": [-2, -3, -4]}))
    assert ids(elements) == [
        (1, 4),
        (2, 4),
    ]  # the row's last entries come first; replacing its own entry is not reported


def test_entries_beyond_the_limit_produce_no_steps(server: Server) -> None:
    server.write(M.insert([{"id": 2, "a": [4, 0]}, {"id": 3, "a": [0, 4, 1]}, {"id": 5, "a": [0]}]))
    driver, _ = open_and_drain(server, M.order_by(index="a").limit(2).changes())
    assert ids(write_and_drain(server, driver, M.get(3).update({"a": [5, 0, -2, -2]}))) == [(3, 3), (2, 3)]


@pytest.mark.costly
@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(30))
@pytest.mark.parametrize("kind", ["primary", "single", "multi"])
@pytest.mark.parametrize(("margin", "squash"), [(0, False), (2, False), (16, False), (16, True)])
def test_replaying_the_steps_matches_the_query(
    server: Server, seed: int, kind: str, margin: int, squash: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A small margin forces frequent rereads of the table, and a large one almost none."""
    monkeypatch.setattr(ranking, "MARGIN", margin)
    rng = random.Random(seed)
    count, max_id = rng.randint(1, 5), rng.choice([6, 30])
    server.write(M.index_create("b", r.row["a"][0]))
    server.write(M.index_wait())
    name = {"primary": "id", "single": "b", "multi": "a"}[kind]
    rows = M.order_by(index=r.desc(name) if rng.random() < 0.5 else name)
    if rng.random() < 0.4:
        rows = rows.filter(r.row["shown"])
    first = (rows.pluck("id") if rng.random() < 0.3 else rows).limit(count)
    drivers = [server.connect() for _ in range(3)]  # identical feeds share their output
    feed = first.changes(include_initial=True, include_offsets=True, squash=squash)
    (driver, elements), *others = [open_and_drain(server, feed, driver) for driver in drivers]
    assert all(other_elements == elements for _, other_elements in others)
    rows_seen = [element["new_val"] for element in sorted(elements, key=lambda element: element["new_offset"])]
    for _ in range(20):
        changes = []
        for _ in range(rng.randint(1, 6)):
            row = {"id": rng.randint(0, max_id), "a": [rng.randint(0, 3) for _ in range(rng.randint(1, 3))]}
            row["shown"] = rng.random() < 0.7
            one = M.get(row["id"])
            more = [{**row, "id": rng.randint(0, max_id)} for _ in range(rng.randint(2, 6))]
            changes.append(
                rng.choice(
                    [
                        M.insert(row, conflict="replace"),
                        M.insert(more, conflict="replace"),
                        M.get_all(*[each["id"] for each in more]).delete(),
                        one.delete(),
                        one.update({"a": row["a"]}),
                    ]
                )
            )
        changed = write_and_drain(server, driver, *changes)
        assert all(drain(other) == changed for other, _ in others)
        for element in changed:
            if element["old_offset"] is not None:
                assert rows_seen.pop(element["old_offset"]) == element["old_val"]
            if element["new_offset"] is not None:
                rows_seen.insert(element["new_offset"], element["new_val"])
        assert rows_seen == server.world.run(first.coerce_to("array"))
