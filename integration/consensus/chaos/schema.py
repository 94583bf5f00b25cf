"""The tables of a run, and their known contents."""

from rethinkdb import r

from integration.consensus.chaos.history import Unavailable

SYSTEM = r.db("rethinkdb")

ITEMS = r.table("items")
"""Dropped, renamed and replaced all the time. Whichever table has this name has all rows, and so has its index."""
TEMPLATE = r.table("template")  # the same rows, never changed
GROUPS = r.table("groups")
ACCOUNTS, LEDGER = r.table("accounts"), r.table("ledger")
GAUGES = r.table("gauges")
SIGN_UPS = r.table("sign_ups")
BOARD = r.table("board")  # each changefeed has its own rows here
NOTES, SECRETS = r.table("notes"), r.table("secrets")
CARDS = r.table("cards")

ITEM_COUNT, GROUP_COUNT = 1000, 10
ITEM_IDS = list(range(ITEM_COUNT))
ITEM_ROWS = r.range(ITEM_COUNT).map(lambda n: {"id": n, "group": n % GROUP_COUNT})
ACCOUNT_COUNT, OPENING_BALANCE = 4, 100
CARD_COUNT = 1200


def new_card(key):
    return {"id": key, "n": 0, "is_open": True}


def create_tables(actor):
    """Creates the tables. Every step can be repeated, since an election may interrupt it."""

    def ensure(query):
        actor.history.until(lambda: actor.write(query) is not None, "the tables are created")

    def ensure_index(table, name, *function, **options):
        ensure(r.branch(table.index_list().contains(name), {}, table.index_create(name, *function, **options)))
        ensure(table.index_wait(name).do(lambda _: {}))

    for name in (
        "items",
        "template",
        "groups",
        "accounts",
        "ledger",
        "sign_ups",
        "gauges",
        "board",
        "notes",
        "secrets",
        "cards",
        "sequences",
    ):
        ensure(r.branch(r.table_list().contains(name), {}, r.table_create(name)))
    for table in (ITEMS, TEMPLATE):
        ensure(table.insert(ITEM_ROWS, conflict="replace"))
        ensure_index(table, "group")
    ensure(GROUPS.insert([{"id": n, "weight": n} for n in range(GROUP_COUNT)], conflict="replace"))
    ensure(ACCOUNTS.insert([{"id": n, "balance": OPENING_BALANCE} for n in range(ACCOUNT_COUNT)], conflict="replace"))
    ensure(CARDS.insert(r.range(CARD_COUNT).map(new_card), conflict="replace"))
    ensure(SECRETS.insert({"id": 1}, conflict="replace"))
    ensure_index(BOARD, "rank", lambda row: [row["owner"], row["score"]])
    ensure(r.branch(SIGN_UPS.index_list().contains("email"), {}, SIGN_UPS.index_create("email")))
    ensure(SIGN_UPS.config().update({"unique_indexes": ["email"]}))


def drop_table(actor, name):
    actor.write(r.branch(r.table_list().contains(name), r.table_drop(name), {}))


def succeed_if(condition, reason):
    """Keeps an action from counting as done."""
    if not condition:
        raise Unavailable(reason)
