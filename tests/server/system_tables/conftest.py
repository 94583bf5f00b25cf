"""Fixtures for tests of system tables."""

from collections.abc import Callable
from typing import Any

import pytest
from rethinkdb import r

from tests.reql.conftest import SmallWorld

SYSTEM = r.db("rethinkdb")
COUNTS = ("deleted", "errors", "inserted", "replaced", "skipped", "unchanged")


@pytest.fixture
def world() -> SmallWorld:
    return SmallWorld()


@pytest.fixture
def run(world: SmallWorld) -> Callable[..., Any]:
    """run(query) -> the query's value."""
    return world.run


@pytest.fixture
def complaint(world: SmallWorld) -> Callable[[Any], str]:
    """Runs a write that must fail without changing anything, and returns its first error."""

    def find(write: Any) -> str:
        before = world.machine.catalog.revision
        result = world.run(write)
        assert {name for name in COUNTS if result[name]} == {"errors"} and result["errors"] == 1, result
        assert world.machine.catalog.revision == before
        return str(result["first_error"])

    return find
