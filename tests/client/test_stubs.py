"""The stubs are current, and agree with the client. With WRITE_DOCS=1, as in `make docs`, they are rewritten first."""

import os

import pytest

import rewinddb
from rewinddb.client.tables import KEEPS_ROWS, source_of_rows
from tests.client import stubs


@pytest.mark.slow
@pytest.mark.parametrize("name", stubs.FILES)
def test_generated_file_is_current(name):
    file, text = stubs.ROOT / name, stubs.render(name)
    if os.environ.get("WRITE_DOCS"):
        file.write_text(text, encoding="utf-8")
    assert file.read_text(encoding="utf-8") == text, f"{name} is stale: run `make docs`"


def test_client_converts_the_rows_of_exactly_the_terms_that_the_stubs_type():
    tasks = rewinddb.table("tasks", dict)
    typed = [getattr(tasks, name)(1) for name, result in (stubs.ROWS | stubs.TABLE).items() if "Row" in result]
    assert set(map(type, typed)) == KEEPS_ROWS
    assert all(source_of_rows(query) is tasks for query in (*typed, tasks[0], tasks[1:3]))
    assert not any(source_of_rows(query) is tasks for query in (tasks["a"], tasks.get(1)["a"], tasks.pluck("a")))
