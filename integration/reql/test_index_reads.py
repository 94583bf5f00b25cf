"""Index reads during writes, checked against a model: cached lookups must never be stale."""

import pytest
from rethinkdb import r

MIB = 1 << 20
ROWS = 300
STEPS = 4000
TABLE = r.table("rows")


class Model:
    """The expected rows, and the RNG for further operations."""

    def __init__(self, rng):
        self.rng = rng
        self.rows = {}

    def value(self):
        """A random index value, from a small set of types with different key lengths."""
        rng = self.rng
        return rng.choice([rng.randrange(20), "x" * rng.randrange(20), rng.random() < 0.5, "a\0b", [rng.randrange(3)]])

    def row(self):
        rng = self.rng
        groups = [self.value() for _ in range(rng.randrange(4))]
        return {"id": rng.randrange(ROWS), "group": self.value(), "number": rng.randrange(3), "groups": groups}

    def found(self, index, value):
        """The ids of the rows that an index has under a value."""
        expected = repr(value)
        keys_of = {
            "group": lambda row: [row["group"]],
            "both": lambda row: [[row["group"], row["number"]]],
            "groups": lambda row: row["groups"],
        }[index]
        return sorted(row["id"] for row in self.rows.values() for key in keys_of(row) if repr(key) == expected)

    def change(self, conn):
        rng, rows = self.rng, self.rows
        kind = rng.random()
        if kind < 0.5:
            key, group = rng.randrange(ROWS), self.value()
            TABLE.get(key).update({"group": group}).run(conn)
            if key in rows:
                rows[key] = {**rows[key], "group": group}
        elif kind < 0.9:
            new = {row["id"]: row for row in (self.row() for _ in range(rng.choice((1, 1, 30))))}
            TABLE.insert(list(new.values()), conflict="replace", durability="soft").run(conn)
            rows.update(new)
        elif kind < 0.99:
            key = rng.randrange(ROWS)
            TABLE.get(key).delete().run(conn)
            rows.pop(key, None)
        else:
            group = self.value()
            deleted = self.found("group", group)
            assert TABLE.get_all(group, index="group").delete().run(conn)["deleted"] == len(deleted)
            for key in deleted:
                del rows[key]

    def look_up(self, conn):
        index = self.rng.choice(("group", "both", "groups"))
        value = [self.value(), self.rng.randrange(3)] if index == "both" else self.value()
        found = TABLE.get_all(value, index=index)["id"].run(conn)
        assert sorted(found) == self.found(index, value), (index, value)
        row = self.rng.choice(list(self.rows.values()))
        assert row in list(TABLE.get_all(row["group"], index="group").run(conn))


@pytest.mark.parametrize("cache_bytes", [8 * MIB, 4096 * MIB])
def test_index_lookups_match_the_model(start, rng, cache_bytes):
    server = start("--cache-bytes", str(cache_bytes))
    model = Model(rng)
    with server.connect() as conn:
        r.table_create("rows").run(conn)
        TABLE.index_create("group").run(conn)
        TABLE.index_create("both", [r.row["group"], r.row["number"]]).run(conn)
        TABLE.index_create("groups", multi=True).run(conn)
        TABLE.index_wait().run(conn)
        while not model.rows:
            model.change(conn)
        for step in range(STEPS):
            if rng.random() < 0.4 or not model.rows:
                model.change(conn)
            else:
                model.look_up(conn)
            if step == STEPS // 2:
                TABLE.index_drop("groups").run(conn)
                TABLE.index_create("groups", multi=True).run(conn)
                TABLE.index_wait().run(conn)
