"""Mutations are well formed, reproducible, and reverted after each trial."""

from __future__ import annotations

import subprocess
from pathlib import Path
from random import Random

import pytest
from cosmic_ray.mutating import mutate_code
from cosmic_ray.operators.operator import Operator

from tests.mutants.copies import Copy
from tests.mutants.mistakes import OWN, draw, mutants_in, statements

SOURCE = '''"""A module."""
LIMIT = 5


def checked(number: int | None) -> int:
    """Its text is no place for a mistake."""
    if number is None or number > LIMIT:
        raise ValueError(number)
    return number + 1
'''


@pytest.mark.parametrize("operator", OWN)
def test_each_kind_of_mutation(operator: type[Operator]) -> None:
    for example in operator.examples():
        made = mutate_code(example.pre_mutation_code, operator(), example.occurrence)
        assert made == example.post_mutation_code


@pytest.mark.slow
def test_only_function_bodies_are_mutated(tmp_path: Path) -> None:
    (tmp_path / "a.py").write_text(SOURCE, "utf-8")
    for seed in range(30):
        mistakes = list(draw(tmp_path, ["a.py"], 10, seed))
        assert sorted(mutant.first for mutant in mistakes) == [7, 8, 9]
        assert mistakes == list(draw(tmp_path, ["a.py"], 10, seed))
        for mutant in mistakes:
            changed = [
                at
                for at, pair in enumerate(zip(SOURCE.splitlines(), mutant.code.splitlines(), strict=True), 1)
                if pair[0] != pair[1]
            ]
            assert changed == [mutant.first]
    assert len({next(draw(tmp_path, ["a.py"], 1, seed)).code for seed in range(30)}) > 5


def test_all_mutations_of_a_statement_in_a_method(tmp_path: Path) -> None:
    before, after = "class A:\n    async def f(self, a):\n        def g():\n            ", "\n\n        return g\n"
    (tmp_path / "a.py").write_text(f"{before}del a[0]{after}", "utf-8")
    statement, _ = statements(tmp_path, "a.py")
    made = {mutant.code for mutant in mutants_in(tmp_path, statement, Random(1))}
    assert made == {f"{before}{line}{after}" for line in ("pass", "del a[ 1]", "del a[ -1]")}


def test_mutation_is_applied_to_copy_and_reverted(tmp_path: Path) -> None:
    top = tmp_path / "top"
    top.mkdir()
    (top / "a.py").write_text(SOURCE, "utf-8")
    (top / "link").symlink_to("a.py")
    subprocess.run(["git", "init", "-q"], cwd=top, check=True)
    copy = Copy(top, tmp_path / "copy")
    (mutant,) = draw(top, ["a.py"], 1, 1)
    with copy.changed(mutant):
        assert (copy.root / "link").read_text("utf-8") == mutant.code
        assert (top / "a.py").read_text("utf-8") == SOURCE
    assert (copy.root / "link").read_text("utf-8") == SOURCE
