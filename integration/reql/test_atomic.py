"""Atomic queries on three servers: a bank and write skew across failovers."""

import itertools
import random
from collections import Counter
from contextlib import closing
from functools import partial

import pytest
from rethinkdb import errors, r

from integration.kit.busy_failovers import clients, fail_over_twice, run
from integration.kit.clusters import Cluster
from integration.kit.waiting import wait_until
from rewinddb.conf.settings import Limits

CLIENTS, ACCOUNTS, OPENING_BALANCE = 6, 200, 50
TABLES = ("checking", "savings")
TOTAL = r.add(*(r.table(name).sum("balance") for name in (*TABLES, "house")))
DELAY = r.range(3000).map(lambda n: n * n).sum()  # lets other queries run between a read and a write


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(Cluster(tmp_path_factory.mktemp("atomic"), "--readers", "0", is_proxied=False)) as cluster:
        yield cluster.grow(3)


def add(amount):
    return lambda row: {"balance": row["balance"] + amount}


def test_bank_neither_makes_nor_loses_money_across_failovers(cluster):
    run(cluster, r.expr([r.table_create(name) for name in (*TABLES, "house", "ledger")]))
    accounts = [{"id": key, "balance": OPENING_BALANCE} for key in range(ACCOUNTS)]
    run(cluster, r.expr([r.table(name).insert(accounts) for name in TABLES]))
    run(cluster, r.table("house").insert({"id": 0, "balance": 0}))
    numbers, done, sums, acknowledged, refused = itertools.count(), Counter(), set(), set(), set()

    def transfer(conn):
        number, amount = next(numbers), random.randint(1, 40)
        source, target = ([random.choice(TABLES), random.randrange(3)] for _ in range(2))
        debited, credited = (r.table(name).get(key) for name, key in (source, target))
        entry = r.table("ledger").insert({"id": number, "source": source, "target": target, "amount": amount})
        writes = [debited.update(add(-amount)), credited.update(add(amount)), entry]
        try:
            r.branch(debited["balance"] >= amount, writes, r.error("no funds")).run(conn, atomic=True)
        except errors.ReqlUserError:
            refused.add(number)
        else:
            acknowledged.add(number)
            done["transfers"] += 1

    def pay_interest(conn):
        number = next(numbers)
        payments = [r.table(name).update(add(1)) for name in TABLES]
        costs = r.table("house").get(0).update(add(-2 * ACCOUNTS))
        r.expr([*payments, costs, r.table("ledger").insert({"id": number})]).run(conn, read_mode="atomic")
        acknowledged.add(number)
        done["payments"] += 1

    def audit(conn):
        sums.add(TOTAL.run(conn, atomic=True))
        done["audits"] += 1

    with clients(cluster, [transfer] * CLIENTS + [pay_interest, audit]):
        fail_over_twice(cluster, done, Counter(transfers=60, payments=2, audits=5))

    everything = r.expr([r.table(name).coerce_to("array") for name in ("ledger", *TABLES)])
    ledger, *tables = wait_until(lambda: run(cluster, everything, atomic=True), "the final read")
    balances = {(name, row["id"]): row["balance"] for name, rows in zip(TABLES, tables, strict=True) for row in rows}
    expected = dict.fromkeys(balances, OPENING_BALANCE + sum("amount" not in entry for entry in ledger))
    for entry in ledger:
        if "amount" in entry:
            expected[tuple(entry["source"])] -= entry["amount"]
            expected[tuple(entry["target"])] += entry["amount"]
    assert sums == {2 * ACCOUNTS * OPENING_BALANCE}
    assert balances == expected
    assert min(balances.values()) >= 0
    assert acknowledged <= {entry["id"] for entry in ledger}
    assert refused.isdisjoint(entry["id"] for entry in ledger)


def test_no_room_is_booked_twice_across_failovers(cluster):
    """Each client writes its own row after a read that all share, which snapshot isolation would let through."""
    seats = r.table("seats")
    run(cluster, r.expr([r.table_create("seats"), seats.index_create("room"), seats.index_wait()]))
    is_free = {
        "key": lambda room: seats.get_all(*([room, client] for client in range(CLIENTS))).is_empty(),
        "index": lambda room: seats.get_all(room, index="room").is_empty(),
        "range": lambda room: seats.between([room, r.minval], [room, r.maxval]).is_empty(),
        "count": lambda room: seats.count() == room,
    }
    done = Counter()

    def booker(client):
        def book(conn):
            room = seats.count().run(conn)
            kind = list(is_free)[room % len(is_free)]
            booking = DELAY.do(lambda _: seats.insert({"id": [room, client], "room": room}))
            if r.branch(is_free[kind](room), booking, None).run(conn, atomic=True) is not None:
                done[kind] += 1

        return book

    with clients(cluster, [booker(client) for client in range(CLIENTS)]):
        fail_over_twice(cluster, done, Counter(dict.fromkeys(is_free, 2)))

    rooms = wait_until(lambda: run(cluster, seats["room"].coerce_to("array")), "the final read")
    assert sorted(rooms) == list(range(len(rooms)))


@pytest.mark.extended
@pytest.mark.alone
def test_query_at_the_size_limit_causes_no_election(tmp_path, request):
    """It runs alone, because a server on an overloaded machine can miss the election timeout for other reasons."""
    cluster = Cluster(tmp_path, "--readers", "0", is_proxied=False, election_timeout_ms=None)
    request.addfinalizer(cluster.close)
    cluster.grow(3)
    large, limits = r.table("large"), Limits()
    run(cluster, r.expr([r.table_create("large"), large.index_create("u", unique=True), large.index_create("text")]))
    cluster.wait_for_voters(3)
    leader, text = cluster.leader(), "x" * (limits.atomic_bytes // limits.atomic_rows - 60)

    def leader_changes():
        return [member.process.output.count("is the leader") for member in cluster.members]

    before = leader_changes()
    rows = r.range(limits.atomic_rows).map(lambda key: {"id": key, "u": key, "text": key.coerce_to("string") + text})
    with leader.connect() as conn:
        assert large.insert(rows).run(conn, atomic=True)["inserted"] == limits.atomic_rows
        assert large.update({"u": r.row["u"] + 1}).run(conn, atomic=True)["replaced"] == limits.atomic_rows
    for member in cluster.members:
        with member.connect() as conn:
            last = large.get(limits.atomic_rows - 1)["u"].default(0).eq(limits.atomic_rows)
            wait_until(partial(last.run, conn, read_mode="outdated"), f"{member.name} to apply it")
    assert min(before) > 0
    assert (cluster.leader(), leader_changes()) == (leader, before)
