"""Checks that a member answers every kind of query after it has lost entries.

A leader that waits for an entry which it has lost is released by later writes, so a busy test never sees it hang.
"""

from concurrent.futures import ThreadPoolExecutor

from rethinkdb import r

from integration.kit.waiting import wait_until

ANSWER_S = 60


def lose_entries(cluster, table):
    """Cuts the leader off while it proposes many inserts, until it is replaced. Returns that member."""
    leader = cluster.leader()
    with leader.connect() as conn:
        cluster.isolate(leader)
        r.range(200).for_each(lambda _: table.insert({})).run(conn, durability="soft", noreply=True)
        cluster.successor_of(leader)
        cluster.heal()
        conn.noreply_wait()
    return leader


def ask_every_query(member, table):
    """Fails if a query gets no answer. `table` is a term for any table of the database `test`."""
    absent = table.get("no such row")
    queries = {
        "get": (absent, {}),
        "count": (table.count(), {}),
        "majority read": (table.count(), {"read_mode": "majority"}),
        "outdated read": (table.count(), {"read_mode": "outdated"}),
        "atomic read": (absent, {"atomic": True}),
        "profiled read": (absent, {"profile": True}),
        "changefeed": (table.changes(include_states=True), {}),
        "write that changes nothing": (absent.delete(), {}),
        "soft write that changes nothing": (absent.update({"v": None}), {"durability": "soft"}),
        "write to a range": (table.filter(False).delete(), {}),  # noqa: FBT003
        "sync": (table.sync(), {}),
        "table_list": (r.table_list(), {}),
        "index_list": (table.index_list(), {}),
        "current_issues": (r.db("rethinkdb").table("current_issues").count(), {}),
        "table_create": (
            r.table_create(r.uuid()).do(lambda made: r.table_drop(made["config_changes"][0]["new_val"]["name"])),
            {},
        ),
    }
    conn, pool = member.connect(), ThreadPoolExecutor(1)

    def ask(kind, query, options):
        wait_until(lambda: [query.run(conn, **options)], f"an answer to a {kind}", ANSWER_S)

    try:
        for kind, (query, options) in queries.items():
            try:
                pool.submit(ask, kind, query, options).result(ANSWER_S + 1)
            except TimeoutError:
                raise AssertionError(f"{member.name} does not answer a {kind}") from None
    finally:
        conn.close(noreply_wait=False)
        pool.shutdown(wait=False)


def ask_every_leader(cluster, table):
    """Makes each member the leader in turn, and asks it every kind of query."""
    for member in cluster.members:
        cluster.make_leader(member)
        ask_every_query(member, table)
