"""Values of every type, and the outcomes of queries, for the planner's tests."""

from rethinkdb import r

from rewinddb.model.errors import ReqlError

T = r.table("t")
A, B = r.row["a"], r.row["b"]


def time(seconds, zone="+00:00"):
    return {"$reql_type$": "TIME", "epoch_time": seconds, "timezone": zone}


POINT = {"$reql_type$": "GEOMETRY", "type": "Point", "coordinates": [1, 2]}
NUMBERS = [-1, 0, -0.0, 1, 1.5, 2, 3]
STRINGS = ["", "a", "A", "a\0", "b", "x" * 1100, "x" * 1100 + "y"]
TIMES = [time(1), time(1, "+02:00"), time(2), time(3.5)]
OTHERS = [
    *(None, True, False, {}, {"c": 1}, {"c": 1, "d": 2}, {"c": None}, POINT, {"$reql_type$": "BINARY", "data": "YQ=="}),
    *([], [1], [1, 1], [1, 2], [1, None], ["a", {"c": 1}], [[1, 2]], [{"c": 1}], [time(1)]),
]
VALUES = NUMBERS * 2 + STRINGS + TIMES + OTHERS


def outcome(world, query, plans, **optargs):
    world.plans_filters = plans
    try:
        return world.run(query, **optargs)
    except ReqlError as error:
        return error.__class__
