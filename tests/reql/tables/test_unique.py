"""Unique indexes on the real evaluator, replica and fibers, with a log that applies entries only when told to."""

from random import Random

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlOpFailedError, ReqlQueryLogicError
from rewinddb.model.log.effect import Kind
from rewinddb.server.data import unique
from rewinddb.storage.long_keys import MAX_KEY_BYTES
from tests.stepping_kit import Server

T = r.table("t")
LONG = "x" * (2 * MAX_KEY_BYTES)
DUPLICATE = "Duplicate key in unique index `u`"


@pytest.fixture
def users(run, table):
    table("t", [{"id": 1, "u": "a"}, {"id": 2, "u": "b"}])
    assert run(T.index_create("u", unique=True)) == {"created": 1}


def values(run):
    return run(T.order_by("id")["u"])


def keys_of(row):
    return {("u", row["u"]), *(("tags", tag) for tag in row["tags"])}


def unique_server(rows=()):
    server = Server(rows)
    server.world.pause = lambda env, seconds: (server.world.machine.build_step(0), env.fibers.maybe_yield())
    return server


@pytest.mark.usefixtures("users")
@pytest.mark.parametrize(
    "write",
    [
        T.insert({"id": 3, "u": "a"}),
        T.insert([{"id": 3, "u": "a"}]),
        T.insert({"id": 2, "u": "a"}, conflict="update"),
        T.get(2).update({"u": "a"}),
        T.get(3).replace({"id": 3, "u": "a"}),
        T.filter({"id": 2}).update({"u": "a"}, durability="soft"),
        T.get(2).update({"u": T.get(1)["u"]}, non_atomic=True),
    ],
)
def test_violation_is_counted_like_a_duplicate_primary_key_and_aborts_an_atomic_query(run, write):
    result = run(write)
    assert (result["errors"], result["inserted"], result["replaced"]) == (1, 0, 0)
    assert result["first_error"] == f'{DUPLICATE}: "a" belongs to the row with primary key 1.'
    with pytest.raises(ReqlOpFailedError, match=DUPLICATE):
        run(r.expr([T.insert({"id": 9, "u": "z"}), write]), atomic=True)
    assert values(run) == ["a", "b"]


@pytest.mark.usefixtures("users")
def test_batch_sees_its_own_rows(run):
    rows = [{"id": 1, "u": "c"}, {"id": 3, "u": "a"}, {"id": 4, "u": "a"}, {"id": 5, "u": "c"}, {"id": 3, "u": "d"}]
    result = run(T.insert([*rows, {"id": 6, "u": "a"}], conflict="replace"))
    assert (result["inserted"], result["replaced"], result["errors"]) == (2, 2, 2)
    assert values(run) == ["c", "b", "d", "a"]
    assert run(T.insert([{"id": key, "u": "new"} for key in range(10, 20)]))["inserted"] == 1


@pytest.mark.usefixtures("users")
def test_only_an_atomic_query_can_swap_keys(run):
    swap = r.expr([T.get(1).update({"u": "b"}), T.get(2).update({"u": "a"})])
    assert [result["errors"] for result in run(swap)] == [1, 1]
    run(swap, atomic=True)
    assert values(run) == ["b", "a"]


@pytest.mark.usefixtures("users")
def test_row_that_a_hook_returns_is_checked(run):
    run(T.set_write_hook(lambda context, old, new: new.merge({"u": new["u"].downcase()})))
    assert run(T.insert({"u": "A"}))["errors"] == 1


@pytest.mark.usefixtures("users")
def test_keys_are_compared_whole_and_by_value(run):
    fine = [{}, {}, {"u": None}, {"u": None}, {"u": LONG + "1"}, {"u": LONG + "2"}, {"u": 1}, {"u": [1, "a"]}]
    assert run(T.insert(fine))["errors"] == 0
    assert run(T.insert([{"u": LONG + "2"}, {"u": 1.0}, {"u": [1, "a"]}]))["errors"] == 3


def test_multi_index_allows_repeats_within_a_row(run, table):
    table("t", [{"id": 1, "u": ["a", "a", LONG, LONG]}])
    run(T.index_create("u", multi=True, unique=True))
    assert run(T.get(1).update({"u": ["a", "b", "b", LONG]}))["replaced"] == 1
    assert run(T.insert([{"u": ["c", "b"]}, {"u": [LONG]}, {"u": ["c", "c"]}]))["errors"] == 2


def test_build_over_duplicates_names_them_and_leaves_nothing(world, run, table):
    table("t", [{"id": key, "u": key if key < 700 else f"{LONG}{key % 2}" if key < 704 else 5} for key in range(705)])
    config = run(T.config())
    with pytest.raises(ReqlOpFailedError, match=r"`u` on table `test.t`.*\n5 in the rows 5 and 704\n.*700 and 702\n"):
        run(T.index_create("u", unique=True))
    assert run(T.config()) == config

    run(T.index_create("u"))
    result = run(T.config().update({"unique_indexes": ["u"]}))
    assert "5 in the rows 5 and 704" in result["first_error"]
    assert run(T.config()) == {**config, "indexes": ["u"]}

    run(T.between(700, r.maxval).delete())
    assert run(T.config().update({"unique_indexes": ["u"]}))["replaced"] == 1
    assert run(T.index_wait("u")[0]["unique"]) is True
    run(T.config().update({"unique_indexes": []}))
    assert run(T.insert({"u": 5}))["inserted"] == 1
    assert "unique" not in run(T.index_status("u")[0])


def test_duplicates_are_not_shown_to_a_user_who_cannot_read(world, run, table):
    table("t", [{"id": 1, "u": "secret"}, {"id": 2, "u": "secret"}])
    run(r.db("rethinkdb").table("users").insert({"id": "bob", "password": False}))
    run(T.grant("bob", {"config": True}))
    world.user = "bob"
    with pytest.raises(ReqlOpFailedError, match=r"same key\.$"):
        run(T.index_create("u", unique=True))


@pytest.mark.slow
@pytest.mark.usefixtures("users")
def test_constraint_follows_a_rename_and_a_rebuild_but_not_the_name(run):
    run(T.index_rename("u", "v"))
    run(T.index_create("copy", T.index_status("v")[0]["function"]))
    assert run(T.config()["unique_indexes"]) == ["v"]
    run(T.index_rename("copy", "v", overwrite=True))
    assert run(T.insert({"u": "a"}))["errors"] == 1

    run(T.index_create("other"))
    with pytest.raises(ReqlOpFailedError, match="is unique, but `other` is not"):
        run(T.index_rename("other", "v", overwrite=True))
    run(T.index_drop("v"))
    run(T.index_create("v", r.row["u"]))
    assert run(T.insert({"u": "a"}))["inserted"] == 1
    assert "unique_indexes" not in run(T.config())


@pytest.mark.usefixtures("users")
def test_invalid_requests_are_refused(world, run):
    with pytest.raises(ReqlQueryLogicError, match="geospatial"):
        run(T.index_create("place", geo=True, unique=True))
    run(T.index_create("place", geo=True))
    for names in (["place"], ["missing"], ["id"], ["u", "u"], "u"):
        assert "In `unique_indexes`" in run(T.config().update({"unique_indexes": names}))["first_error"]

    def refuse(feature):
        raise ReqlOpFailedError(f"no {feature}")

    run(T.index_create("plain"))
    world.data.require_feature = refuse
    with pytest.raises(ReqlOpFailedError, match="no unique indexes"):
        run(T.index_create("w", unique=True))
    assert run(T.config().update({"unique_indexes": ["u", "plain"]}))["first_error"] == "no unique indexes"
    assert run(T.config().update({"unique_indexes": None}))["replaced"] == 1


def random_row(rng):
    return {"id": rng.randrange(12), "u": rng.randrange(16), "tags": [rng.randrange(30) for _ in range(2)]}


def random_write(rng):
    row = random_row(rng)
    return rng.choice([T.insert(row), T.insert(row, conflict="replace"), T.get(row["id"]).delete()])


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(10))
def test_writes_are_decided_at_the_end_of_the_log(seed, monkeypatch):
    """Each write is proposed before the next starts, but applied much later. Its outcome must be that of the model."""
    monkeypatch.setattr(unique, "SPARE_HINTS", 8)
    rng, server, model, expected = Random(seed), unique_server(), {}, []
    server.run(T.index_create("u", unique=True))
    server.run(T.config().update({"unique_indexes": ["u", "tags"]}))
    batch_ends = []
    server.log.before_iteration = batch_ends.append
    for _ in range(120):
        row = random_row(rng)
        is_delete = rng.random() < 0.2
        is_taken = any(keys_of(row) & keys_of(other) for other in model.values() if other["id"] != row["id"])
        durability = rng.choice(["hard", "hard", "soft"])
        call = server.start(T.get(row["id"]).replace(None if is_delete else row, durability=durability))
        while server.turns.calls:
            server.step()
        expected.append((call, int(is_taken and not is_delete)))
        if is_delete:
            model.pop(row["id"], None)
        elif not is_taken:
            model[row["id"]] = row
        if rng.random() < 0.3 and batch_ends:
            batch_ends.pop()()
        if rng.random() < 0.1:
            server.log.catch_up()
    for close in batch_ends:
        close()
    assert [server.finish(call)["errors"] for call, _ in expected] == [errors for _, errors in expected]
    assert {row["id"]: row for row in server.run(T)} == model


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(20))
def test_no_duplicate_survives_a_build_beside_plain_and_atomic_writes(seed):
    rng = Random(seed)
    server = unique_server([{"id": key, "u": -key} for key in range(100, 140)])
    build, calls = server.start(T.index_create("u", unique=True)), []
    for step in range(150):
        if step > 2 * (seed % 20) and rng.random() < 0.4:
            writes = [random_write(rng) for _ in range(rng.randint(1, 2))]
            calls.append(server.start(r.expr(writes), atomic=rng.random() < 0.5))
        server.step()
        if rng.random() < 0.3:
            server.log.catch_up()
        if build.is_done and build.error is None:
            stored = [row for _, row in server.world.machine.store.scan(1)]
            assert len({row.partition(b'"u"')[2] for row in stored}) == len(stored)
    server.run_until(lambda: all(call.is_done for call in [build, *calls]))
    assert calls
    assert all(call.error is None or isinstance(call.error, ReqlOpFailedError) for call in [build, *calls])
    assert ("u" in server.run(T.index_list())) == (build.error is None)
    assert build.error is not None or server.run(T["u"].distinct().count().eq(T.count()))


@pytest.mark.parametrize("has_duplicates", [False, True])
@pytest.mark.parametrize("entries", [1, 2])
def test_leader_completes_an_interrupted_build(entries, has_duplicates):
    server = unique_server([{"id": 1, "u": 1}, {"id": 2, "u": 1 if has_duplicates else 2}])
    call, propose = server.start(T.index_create("u", unique=True)), server.log.propose
    if entries == 1:
        server.pool.interrupt(call, "gone")
    else:
        server.log.propose = lambda payload: (server.pool.interrupt(call, "gone"), propose(payload))[1]
    server.run_until(lambda: call.is_done)
    server.log.catch_up()
    assert len(server.log.payloads) == entries
    while server.world.machine.build_step():
        pass
    assert server.run(T.index_status("u")[0]["ready"]) is False

    server.data.unique_builds.tick()
    server.data.unique_builds.tick()
    for _ in range(50):
        server.step()
        server.log.catch_up()
    status = server.run(T.index_status().filter({"index": "u"}).pluck("ready", "unique"))
    assert status == ([] if has_duplicates else [{"ready": True, "unique": True}])


@pytest.mark.parametrize("atomic", [False, True])
def test_writes_wait_for_a_leader_that_has_not_built_the_index(atomic):
    server = unique_server([{"id": 1, "u": 1}])
    server.turns.cancel = lambda: None
    definition = {"function": [69, [[2, [1]], [170, [[10, [1]], "u"]]]]}
    requested = {"unique_indexes": [{"index_id": 50, "requested_at": 1, "state": "ready"}]}
    server.world.apply((Kind.CREATE_INDEX, 1, 50, "u", definition), (Kind.ALTER_TABLE, 1, requested))
    server.log.catch_up()
    call = server.start(T.insert({"id": 2, "u": 1}), atomic=atomic)
    for _ in range(20):
        server.step()
    assert not call.is_done
    while server.world.machine.build_step():
        pass
    server.run_until(lambda: call.is_done)
    assert (call.error.message if atomic else call.value["first_error"]).startswith(DUPLICATE)


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("is_applied", [False, True])
def test_moving_many_keys_decodes_each_row_a_few_times(monkeypatch, is_applied, atomic):
    server, codes, decoded = unique_server([{"id": 1, "codes": list(range(100))}]), list(range(100)), []
    server.run(T.index_create("codes", multi=True, unique=True))
    keys_of = unique.EnforcedIndexes.keys_of
    monkeypatch.setattr(unique.EnforcedIndexes, "keys_of", lambda *given: decoded.append(1) or keys_of(*given))
    release = server.start(T.get(1).update({"codes": [-1 - code for code in codes]}))
    server.run_until(lambda: release.is_done if is_applied else server.log.pending.copy_staged(), is_applied)
    take = server.start(T.insert({"id": 2, "codes": codes}), atomic=atomic)
    server.run_until(lambda: take.is_done or len(server.log.pending.copy_staged()) > (not is_applied), applies=False)
    assert server.finish(take)["inserted"] == 1
    assert len(decoded) < 20


@pytest.mark.usefixtures("users")
@pytest.mark.parametrize(
    "lift",
    [
        T.index_drop("u"),
        T.index_rename("other", "u", overwrite=True),
        T.config().update({"unique_indexes": ["other"]}),
        T.config().replace(lambda config: config.without("unique_indexes").merge({"unique_indexes": ["other"]})),
        r.expr(["u"]).for_each(lambda name: T.index_drop(name)),
    ],
    ids=["drop", "overwrite", "update", "replace", "for_each"],
)
def test_query_that_lifts_a_constraint_warns(run, lift):
    run(T.index_create("other", unique=True))
    assert run(lift)["warnings"] == ["Table `test.t` no longer has the unique constraint on `u`."]
    assert run(T.insert({"u": "a"}))["inserted"] == 1


@pytest.mark.usefixtures("users")
def test_result_is_rethinkdbs_if_no_constraint_ends(run):
    for name, is_unique in (("plain", False), ("copy", False), ("twin", True)):
        run(T.index_create(name, T.index_status("u")[0]["function"], unique=is_unique))
    assert run(T.index_drop("plain")) == run(T.index_drop("twin")) == {"dropped": 1}
    assert run(T.index_rename("copy", "u", overwrite=True)) == run(T.index_rename("u", "v")) == {"renamed": 1}
    assert "warnings" not in run(T.config().update({"durability": "soft"}))
