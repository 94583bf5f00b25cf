"""Every kind of difference between the two sides is found, in both directions."""

from copy import deepcopy

import pytest

from rewinddb.dump.stored_functions import hook_blob, index_blob
from rewinddb.migration.cutover.differences import CUTOVER, ROLLBACK, compare
from rewinddb.migration.cutover.worker.inventory import IndexEntry, Inventory, TableEntry, UserEntry


def index(field, is_ready=True, **options):
    return IndexEntry(index_blob({"function": [69, [[2, [1]], [31, [[10, [1]], field]]]], **options}), is_ready)


def hook(variable):
    return hook_blob({"function": [69, [[2, [1, 2, 3]], [10, [variable]]]]})


SIDE = Inventory(
    databases={"shop": "1"},
    tables={"shop.items": TableEntry("t", "id", indexes={"n": index("n")}, write_hook=hook(3), replicas=3, rows=10)},
    users={
        "admin": UserEntry(has_password=True),
        "app": UserEntry(has_password=True, grants={"": {"read": True}, "shop.items": {"write": False}}),
    },
)


def table(**fields):
    return lambda side: [setattr(side.tables["shop.items"], name, value) for name, value in fields.items()]


def grants(more):
    return lambda side: side.users["app"].grants.update(more)


FATAL, ACCEPTABLE, EQUAL = [True], [False], []
CHANGES_OF_THE_SUCCESSOR = {
    "nothing": (table(), EQUAL, EQUAL),
    "missing table": (lambda side: side.tables.clear(), FATAL, FATAL),
    "extra table": (lambda side: side.tables.update({"shop.own": TableEntry("")}), ACCEPTABLE, ACCEPTABLE),
    "extra database": (lambda side: side.databases.update(logs="2"), ACCEPTABLE, ACCEPTABLE),
    "default database": (lambda side: side.databases.update(test="2"), EQUAL, EQUAL),
    "missing database": (lambda side: side.databases.clear(), FATAL, ACCEPTABLE),
    "another table of that name": (table(id="u"), FATAL, FATAL),
    "unavailable": (table(error="No primary replica."), FATAL, FATAL),
    "primary key": (table(primary_key="code"), FATAL, FATAL),
    "missing index": (table(indexes={}), FATAL, FATAL),
    "extra index": (table(indexes={"n": index("n"), "m": index("m")}), FATAL, ACCEPTABLE),
    "index function": (table(indexes={"n": index("m")}), FATAL, FATAL),
    "multi index": (table(indexes={"n": index("n", multi=True)}), FATAL, FATAL),
    "index not ready": (table(indexes={"n": index("n", is_ready=False)}), FATAL, FATAL),
    "missing hook": (table(write_hook=None), FATAL, FATAL),
    "other hook": (table(write_hook=hook(2)), FATAL, FATAL),
    "durability": (table(settings={"durability": "soft", "write_acks": "majority"}), ACCEPTABLE, ACCEPTABLE),
    "write_acks": (table(settings={"durability": "hard", "write_acks": "single"}), ACCEPTABLE, ACCEPTABLE),
    "fewer replicas": (table(replicas=1), ACCEPTABLE, ACCEPTABLE),
    "more replicas": (table(replicas=5), EQUAL, EQUAL),
    "replica down": (table(are_replicas_ready=False), EQUAL, ACCEPTABLE),
    "fewer rows": (table(rows=9), FATAL, FATAL),
    "more rows": (table(rows=11), FATAL, ACCEPTABLE),
    "rows not counted": (table(rows=None), EQUAL, EQUAL),
    "missing user": (lambda side: side.users.pop("app"), ACCEPTABLE, ACCEPTABLE),
    "extra user": (lambda side: side.users.update(leaver=UserEntry(has_password=True)), ACCEPTABLE, ACCEPTABLE),
    "admin without a password": (lambda side: side.users.update(admin=UserEntry(has_password=False)), FATAL, FATAL),
    "other password": (lambda side: setattr(side.users["app"], "is_password_shared", False), ACCEPTABLE, ACCEPTABLE),
    "gained permission": (grants({"shop.items": {"write": True}}), ACCEPTABLE, ACCEPTABLE),
    "lost permission": (grants({"shop": {"read": False}}), ACCEPTABLE, ACCEPTABLE),
    "system table": (grants({"rethinkdb.stats": {"read": True}}), ACCEPTABLE, ACCEPTABLE),
    "connect": (grants({"": {"read": True, "connect": True}}), ACCEPTABLE, ACCEPTABLE),
    "same effective permissions": (grants({"shop": {"read": True}}), EQUAL, EQUAL),
}


@pytest.mark.parametrize("name", CHANGES_OF_THE_SUCCESSOR)
def test_difference_is_fatal_or_acceptable(name):
    change, *expected = CHANGES_OF_THE_SUCCESSOR[name]
    successor = deepcopy(SIDE)
    change(successor)
    found = [[problem.is_fatal for problem in compare(SIDE, successor, one)] for one in (CUTOVER, ROLLBACK)]
    assert found == expected


def test_rows_written_during_the_count_are_tolerated():
    successor = deepcopy(SIDE)
    table(rows=13)(successor)
    assert compare(SIDE, successor, CUTOVER, {"shop.items": 3}) == []
    assert len(compare(SIDE, successor, CUTOVER, {"shop.items": 2})) == 1


def test_accepted_surplus_of_rows_keeps_its_identity_while_clients_write():
    def surplus(here, there):
        owner, successor = deepcopy(SIDE), deepcopy(SIDE)
        table(rows=here)(owner)
        table(rows=there)(successor)
        return compare(owner, successor, ROLLBACK)[0].identity

    assert surplus(10, 11) == surplus(20, 21) != surplus(20, 22)
