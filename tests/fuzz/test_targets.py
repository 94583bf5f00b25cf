"""Every fuzz target still fits its parser: a seed is accepted, and cut seeds give a value or a documented error."""

import re

import pytest

from tests.fuzz.targets import TARGETS


def is_accepted(target, parse, seed):
    try:
        parse(seed)
    except target.errors:
        return False
    return True


@pytest.mark.parametrize("name", TARGETS)
def test_each_parser_accepts_a_seed_and_survives_truncation(name, tmp_path):
    target = TARGETS[name](tmp_path)
    rejecting = [
        at
        for at, parse in enumerate(target.parsers)
        if not any(is_accepted(target, parse, seed) for seed in target.seeds)
    ]
    assert rejecting == []
    for seed in target.seeds:
        for length in range(0, len(seed), len(seed) // 20 + 1):
            target.run(seed[:length])


@pytest.mark.slow
@pytest.mark.repeated
@pytest.mark.parametrize("name", TARGETS)
def test_long_numbers_and_deep_nesting_give_a_value_or_a_documented_error(name, tmp_path):
    target = TARGETS[name](tmp_path)
    for seed in target.seeds:
        for found in list(re.finditer(rb"\d+", seed))[:12]:
            for number in (b"9" * 5000, b"9" * 400, b"9" * 19, "\u00b2".encode()):
                target.run(seed[: found.start()] + number + seed[found.end() :])
    for nested in (b"[" * 5000, b"[" * 5000 + b"]" * 5000, b'{"a":' * 5000, b"\x91" * 5000, b"A" * 5000):
        target.run(nested)
