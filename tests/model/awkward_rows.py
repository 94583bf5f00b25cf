"""Random rows whose texts would mislead a search for quotes, commas or brackets."""

import json
from random import Random

from rewinddb.model.values.datum import dumps
from rewinddb.model.values.lazy_row import MIN_LAZY_BYTES
from rewinddb.model.values.pseudo_binary import make_binary
from rewinddb.model.values.pseudo_time import make_time

NAMES = ["a", "b", "n", "z", "", "$a", "é", "\uffff", "🙂", 'x"y', "a\\", '","n":', "}", "\n", "\x7f", "\u2028"]
SCALARS = [None, True, False, 0, 1, -0.0, 2.5, 1e-7, 1e300, 2**53, *NAMES, '\\"', '{"n":[', "]},", "\\u0022", "\x01"]
PSEUDO_TYPES = [
    make_time(5),
    {**make_time(5), "timezone": "+02:00"},
    make_binary(b"ab" * 400),
    {"$reql_type$": "GEOMETRY", "coordinates": [[n, 1.5] for n in range(80)], "type": "LineString"},
]


def random_value(rng: Random, depth: int = 3):
    kind = rng.randrange(8 if depth else 4)
    if kind < 2:
        return rng.choice(SCALARS)
    if kind == 2:
        return rng.choice(PSEUDO_TYPES)
    if kind == 3:
        return "".join(rng.choices(NAMES, k=rng.choice([2, 300])))
    if kind == 4:
        return [random_value(rng, depth - 1) for _ in range(rng.randrange(5))]
    return random_object(rng, depth - 1)


def random_object(rng: Random, depth: int = 3):
    return {name: random_value(rng, depth) for name in rng.sample(NAMES, rng.randrange(7))}


def random_row(rng: Random, key: int):
    """A row that is large enough to be lazy."""
    return {**random_object(rng), "id": key, "pad": '"}]' * rng.choice([1, 1, 8]) * (MIN_LAZY_BYTES // 3)}


def random_path(rng: Random, value):
    """A path that begins with a field name, and mostly exists."""
    path = []
    while not path or rng.random() < 0.8:
        if path and not isinstance(value, dict | list) and rng.random() < 0.9:
            break
        steps = list(value) if isinstance(value, dict) else list(range(len(value))) if isinstance(value, list) else []
        step = rng.choice(steps if steps and rng.random() < 0.9 else [*NAMES, 0, 7] if path else NAMES)
        path.append(step)
        value = value[step] if step in steps else None
    return tuple(path)


def stored_forms(row):
    """The row as it is stored now, as a very deep row is stored, and as other encoders write it."""
    reversed_row = dict(sorted(row.items(), reverse=True))
    return [
        dumps(row),
        json.dumps(row, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode(),
        json.dumps(reversed_row, indent=1).encode(),
    ]
