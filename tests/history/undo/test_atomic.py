"""An undo reverts an atomic query completely or not at all."""

from itertools import count
from random import Random

import pytest
from rethinkdb import r

from rewinddb.history.undo import atomic, writing
from rewinddb.model.log.effect import PUT_ROW
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.data.attempt import AtomicLimits
from rewinddb.server.jobs.queue import Interrupted
from tests.backup.service.fake_server import SYSTEM
from tests.commit_kit import commit

ACCOUNTS, LEDGER = r.table("accounts"), r.table("ledger")


@pytest.fixture
def bank(world):
    world.ask(r.expr([r.table_create("accounts"), r.table_create("ledger")]))
    world.ask(ACCOUNTS.insert([{"id": number, "balance": 100} for number in range(4)]))
    world.turn()
    return world


def written(world, query, **options):
    query_id = str(world.log.applied_index + 1)
    world.ask(query, **options)
    return query_id


def transfer(world, source, target, amount=10):
    writes = [
        ACCOUNTS.get(source).update({"balance": r.row["balance"] - amount}),
        ACCOUNTS.get(target).update({"balance": r.row["balance"] + amount}),
        LEDGER.insert({"source": source, "target": target, "amount": amount}),
    ]
    return written(world, r.expr(writes), atomic=True)


def undo(world, *queries, **fields):
    """The row of a finished undo, or its error."""
    row = {**({"queries": list(queries)} if queries else {}), **fields, "wait": True}
    result = world.ask(SYSTEM.table("undos").insert(row, return_changes="always"))
    return result["first_error"] if result["errors"] else result["changes"][0]["new_val"]


def books(world):
    return [row["balance"] for row in world.rows("accounts")], len(world.rows("ledger"))


def test_transfer_is_reverted_once_and_can_be_reinstated(bank):
    query = transfer(bank, 0, 1)
    done = undo(bank, query)
    assert (books(bank), done["changed"], done["deleted"], done["kept"]) == (([100] * 4, 0), 2, 1, [])
    assert (undo(bank, query)["kept"], books(bank)) == ([], ([100] * 4, 0))
    undo(bank, done["undo"])
    assert books(bank) == ([90, 110, 100, 100], 1)


@pytest.mark.parametrize(("table", "counts"), [("accounts", [0, 2, 0]), ("ledger", [1, 0, 0])])
def test_query_history_attributes_new_rows_to_their_table(bank, table, counts):
    query = transfer(bank, 0, 1)
    lines = bank.ask(SYSTEM.table("writes").get(["-1h", "latest", {"tables": [f"test.{table}"]}]))["writes"]
    [line] = [line for line in lines if line["query"].startswith(f"{query}:")]
    assert [line[name] for name in ("inserted", "changed", "deleted")] == counts


@pytest.mark.slow
@pytest.mark.parametrize("later_amount", [5, 10], ids=["another value", "the old value by coincidence"])
def test_conflict_in_one_row_keeps_the_whole_query(bank, later_amount):
    query = transfer(bank, 0, 1)
    transfer(bank, 2, 0, later_amount)
    before = books(bank)
    for dry_run in (True, False):
        done = undo(bank, query, dry_run=dry_run)
        assert (books(bank), done["kept"], done["in_conflict"], done["unchanged"]) == (
            before,
            [query],
            {"balance": 1},
            3,
        )
    assert undo(bank, query, delta=["balance"])["kept"] == []
    assert books(bank) == ([100 + later_amount, 100, 100 - later_amount, 100], 1)


def test_undo_of_an_atomic_query_is_a_unit_too(bank):
    done = undo(bank, transfer(bank, 0, 1))
    transfer(bank, 2, 0, 5)
    assert undo(bank, done["undo"])["kept"] == [done["undo"]]
    assert books(bank) == ([105, 100, 95, 100], 1)


def test_kept_query_blocks_older_ones_that_share_its_rows_but_no_others(bank):
    bank.ask(ACCOUNTS.insert([{"id": number, "balance": 100} for number in (4, 5)]))
    queries = [transfer(bank, 0, 1), transfer(bank, 1, 2), transfer(bank, 4, 5)]
    transfer(bank, 2, 3, 1)
    assert undo(bank, *queries)["kept"] == queries[:2]
    assert books(bank) == ([90, 100, 109, 101, 100, 100], 3)


def test_query_is_kept_if_one_of_its_tables_was_dropped(bank):
    query = transfer(bank, 0, 1)
    bank.ask(r.table_drop("ledger"))
    assert "`rewinddb undrop test.ledger`" in undo(bank, query, id="u")
    assert bank.ask(SYSTEM.table("undos").get("u")["kept"]) == [query]
    assert bank.ask(ACCOUNTS.get(0)["balance"]) == 90


def test_filter_may_divide_a_query_only_on_request(bank):
    query = transfer(bank, 0, 1)
    assert "--no-atomic" in undo(bank, query, table="test.ledger")
    assert "--no-atomic" in undo(bank, query, key=0)
    undo(bank, query, table="test.ledger", atomic=False)
    assert books(bank) == ([90, 110, 100, 100], 0)


def test_id_that_is_limited_to_one_table_selects_the_whole_query(bank):
    table_id = bank.machine.catalog.databases["test"].tables["ledger"].table_id
    assert undo(bank, f"{transfer(bank, 0, 1)}:t{table_id}")["warnings"]
    assert books(bank) == ([100] * 4, 0)


def test_atomic_flag_reverts_plain_queries_in_one_entry_within_the_limits(bank, monkeypatch):
    monkeypatch.setattr(writing, "MAX_ROWS", 1)
    query = written(bank, ACCOUNTS.update({"balance": 0}))
    bank.ask(ACCOUNTS.get(3).update({"balance": 7}))
    bank.data.transactions.limits = AtomicLimits(rows=3)
    assert "limits.atomic_rows" in undo(bank, query, atomic=True)
    assert books(bank) == ([0, 0, 0, 7], 0)

    bank.data.transactions.limits = AtomicLimits(rows=4)
    changed_in_entry = []
    bank.machine.watched.update(bank.machine.catalog.tables)
    bank.machine.on_changes = lambda log_index, time_ms, changes: changed_in_entry.append(len(changes))
    assert undo(bank, query, atomic=True)["in_conflict"] == {"balance": 1}
    assert (books(bank), changed_in_entry) == (([100, 100, 100, 7], 0), [3])


def test_write_while_the_undo_decides_is_a_conflict(bank, monkeypatch):
    query, undo_units = transfer(bank, 0, 1), atomic.undo_units
    table_id = bank.machine.catalog.databases["test"].tables["accounts"].table_id

    def write_meanwhile(*arguments):
        monkeypatch.setattr(atomic, "undo_units", undo_units)
        commit(bank.data, [(PUT_ROW, table_id, primary_key_bytes(1), b'{"balance":1,"id":1}')], "hard")
        return undo_units(*arguments)

    monkeypatch.setattr(atomic, "undo_units", write_meanwhile)
    done = undo(bank, query)
    assert (books(bank), done["kept"], done["rows"]) == (([90, 1, 100, 100], 1), [query], 3)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_balances_match_the_ledger_after_any_undos(bank, seed):
    rng, queries = Random(seed), []
    for _ in range(14):
        if len(queries) < 3 or rng.random() < 0.4:
            queries.append(transfer(bank, *rng.sample(range(4), 2), rng.choice([5, 10])))
            continue
        done = undo(bank, *rng.sample(queries[-5:], rng.randint(1, 3)), delta=rng.choice([[], ["balance"]]))
        if done["changed"] or done["deleted"] or done["inserted"]:
            queries.append(done["undo"])
        expected = [100] * 4
        for row in bank.rows("ledger"):
            expected[row["source"]] -= row["amount"]
            expected[row["target"]] += row["amount"]
        assert books(bank)[0] == expected


@pytest.mark.slow
def test_selected_fields_are_one_unit_and_another_undo_reverts_the_rest(bank):
    before = bank.rows("accounts")
    query = written(bank, ACCOUNTS.update({"balance": 0, "note": "x"}), atomic=True)
    later = written(bank, ACCOUNTS.get(0).update({"note": "y"}))
    assert undo(bank, query, only_fields=["note"])["kept"] == [query]
    assert undo(bank, query, only_fields=["balance"])["changed"] == 4
    assert [(row["balance"], row["note"]) for row in bank.rows("accounts")] == [(100, "y")] + [(100, "x")] * 3
    undo(bank, later)
    assert (undo(bank, query)["kept"], bank.rows("accounts")) == ([], before)


@pytest.mark.slow
def test_fields_that_leave_out_whole_rows_need_no_atomic(bank):
    query = transfer(bank, 0, 1)
    for dry_run in (True, False):
        assert "--no-atomic" in undo(bank, query, only_fields=["balance"], dry_run=dry_run)
    assert books(bank) == ([90, 110, 100, 100], 1)
    undo(bank, query, only_fields=["balance"], atomic=False)
    assert books(bank) == ([100] * 4, 1)


def test_names_that_match_nothing_make_the_undo_incomplete(bank):
    query = transfer(bank, 0, 1)
    for names in ({"only_fields": ["balance", "balance.typo"]}, {"ignore_fields": ["amount", "balance", "typo"]}):
        [omission] = undo(bank, query, **names, atomic=False, dry_run=True)["incomplete"]
        assert "typo`" in omission
        assert omission in undo(bank, query, **names, atomic=False)


@pytest.mark.slow
@pytest.mark.parametrize("interrupted_at", [None, 1, 2, 3, 4])
def test_large_undo_keeps_only_its_atomic_queries_in_one_entry(bank, monkeypatch, interrupted_at):
    monkeypatch.setattr(writing, "MAX_ROWS", 8)
    bank.ask(ACCOUNTS.insert([{"id": number, "balance": 100} for number in range(4, 30)]))
    queries = [transfer(bank, 0, 29), transfer(bank, 1, 28), written(bank, ACCOUNTS.update({"note": "x"}))]
    bank.ask(ACCOUNTS.get(28).update({"balance": 5}))
    bank.data.transactions.limits = AtomicLimits(rows=10)
    sums, batches, finish = [], count(1), writing.RowUndo._finish
    bank.machine.watched.update(bank.machine.catalog.tables)
    bank.machine.on_changes = lambda log_index, time_ms, changes: sums.append(len(changes))

    def finish_or_fail(self, batch):
        finish(self, batch)
        if next(batches) == interrupted_at:
            raise Interrupted("The leader stepped down.")

    monkeypatch.setattr(writing.RowUndo, "_finish", finish_or_fail)
    done = undo(bank, *queries)
    assert books(bank) == ([100, 90, *[100] * 26, 5, 100], 1) and not any(
        "note" in row for row in bank.rows("accounts")
    )
    assert (done["kept"], done["changed"], done["partly_reverted"], done["deleted"]) == ([queries[1]], 30, 2, 1)
    assert done["changed_tables"] == {"test.accounts": 30, "test.ledger": 1}
    assert sums[-1] == 5 and len(sums) > 3
