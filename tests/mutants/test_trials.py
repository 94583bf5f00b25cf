"""A mutant is killed only by a test that fails or hangs because of it."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.mutants import trials as module
from tests.mutants.copies import Copy
from tests.mutants.forking import load_again
from tests.mutants.mistakes import Mutant
from tests.mutants.reach import Reach, measure
from tests.mutants.trials import Trials, trials

SOURCE = """
class Counter:
    def up_to(self, limit):
        number = 0
        while number < limit:
            number += 1
        return number

up_to = Counter().up_to
"""
TESTS = """
import subprocess, sys
from pathlib import Path
import pytest
from counter import up_to

def test_nothing(): assert up_to(0) == 0
def test_three(): assert up_to(3) == 3
def test_in_a_process(): subprocess.check_call([sys.executable, "-c", "from counter import *; assert up_to(1) == 1"])
def test_broken(): assert up_to(0) == 1

def test_fails_once():
    is_first = not Path("failed").exists()
    Path("failed").touch()
    assert not is_first

@pytest.fixture
def checked_afterwards():
    yield
    assert up_to(1) == 1

def test_afterwards(checked_afterwards): pass
"""
NAMES = ("nothing", "three", "in_a_process", "broken", "fails_once", "afterwards")
NOTHING, THREE, IN_A_PROCESS, BROKEN, FAILS_ONCE, AFTERWARDS = (f"test_counter.py::test_{name}" for name in NAMES)


def step(line: str) -> Mutant:
    return Mutant("counter.py", 6, SOURCE.replace("number += 1", line), "")


def copy_in(folder: Path) -> Copy:
    top = folder / "top"
    top.mkdir()
    (top / "counter.py").write_text(SOURCE, "utf-8")
    (top / "test_counter.py").write_text(TESTS, "utf-8")
    (top / "pytest.ini").write_text("[pytest]\naddopts = -p no:twisted -p no:hypothesispytest\n", "utf-8")
    (top / "tests").symlink_to(Path(__file__).parents[1])
    subprocess.run(["git", "init", "-q"], cwd=top, check=True)
    return Copy(top, folder / "copy")


@pytest.fixture(scope="module")
def tried(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trials]:
    reach = Reach({f"test_counter.py::test_{name}": 0.1 for name in NAMES})
    with trials(copy_in(tmp_path_factory.mktemp("trials")), reach, ["test_counter.py"]) as started:
        yield started


@pytest.mark.parametrize("test", [THREE, IN_A_PROCESS, AFTERWARDS])
def test_first_failing_test_is_named_and_mutation_reverted(tried: Trials, test: str) -> None:
    assert tried.noticing(step("number += 2"), [NOTHING, test, THREE]) == test
    assert tried.noticing(step("number = number + 1"), [NOTHING, test]) is None


@pytest.mark.slow
def test_broken_or_flaky_test_kills_nothing(tried: Trials) -> None:
    assert tried.noticing(step("number += 2"), [BROKEN, FAILS_ONCE, NOTHING]) is None
    assert tried.noticing(step("number += 2"), [BROKEN, THREE]) == THREE


@pytest.mark.slow
def test_super_call_can_be_omitted(tmp_path: Path) -> None:
    source, names = "class Words(list):\n    def __init__(self):\n        super().__init__('a')\n", {}
    exec(source, names)
    assert names["Words"]() == ["a"]
    (tmp_path / "words.py").write_text(source.replace("super().__init__('a')", "pass"), "utf-8")
    load_again([names["Words"].__init__], tmp_path / "words.py", 3)
    assert names["Words"]() == []


@pytest.mark.slow
def test_hanging_test_kills_mutant(tried: Trials, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MIN_S", 1)
    assert tried.noticing(step("pass"), [NOTHING, THREE]) == THREE


@pytest.mark.slow
def test_coverage_is_remeasured_only_after_change(tmp_path: Path) -> None:
    copy, kept = copy_in(tmp_path), tmp_path / "kept"
    (copy.root / "test_counter.py").write_text(TESTS[: TESTS.index("def test_in_a_process")], "utf-8")
    reach = measure(copy, ["counter.py"], ["test_counter.py"], kept, 1)
    assert (set(reach.tests_of("counter.py", 4)), reach.tests_of("counter.py", 6)) == ({NOTHING, THREE}, [THREE])
    assert measure(copy, ["counter.py"], ["test_counter.py"], kept, 1) == reach  # with identical durations
    (copy.root / "counter.py").write_text(f"\n{SOURCE}", "utf-8")
    assert measure(copy, ["counter.py"], ["test_counter.py"], kept, 1).tests_of("counter.py", 7) == [THREE]
