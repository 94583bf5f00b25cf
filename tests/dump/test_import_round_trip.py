"""A file that is imported without options gives the values that were saved, or is refused.

The exceptions are in `SavedTable.ambiguities`. For these, a note must name the reading, and options must correct it.
"""

from collections import Counter
from random import Random

import orjson
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.dump.imports import ImportOptions, read_rows
from rewinddb.dump.table_files import describe_file
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.selection import TableName
from tests.dump.saved_tables import saved_table
from tests.example_counts import examples

TABLES_PER_EXAMPLE = 10


def is_imported(table, directory, **given_options):
    """Returns False if the table is refused, and fails if it is misread."""
    path = directory / table.name
    path.write_bytes(table.data)
    options = ImportOptions(target=ConnectionParams(), file=path, **given_options)
    file = describe_file(path, TableName("test", "t"), None)
    notes = []
    try:
        batches = list(read_rows(options, file, None, lambda size: None, notes.append))
    except UnfitArchive as refusal:
        assert refusal.hint, table
        assert not given_options, table
        return False
    rows = [orjson.loads(row) for batch in batches for row in batch]
    if rows != table.rows and not given_options:
        for note, remedy in table.ambiguities().items():
            if note in " ".join(notes):
                return is_imported(table, directory, **remedy)
    assert rows == table.rows, table
    return True


@pytest.mark.slow
@settings(max_examples=examples(100))
@given(st.integers(0, 1 << 64))
@example(2152226710)  # ¥ in cp850
@example(1706)  # one Greek word, with the line endings of a Mac
@example(8046)  # French words that are valid Big5
@example(26174)  # German words and µ in cp850, which are valid Arabic
@example(26514)  # € in ISO 8859-7, which is otherwise valid as Windows' Greek
@example(977)  # semicolons, a comma in every line, and a field of two lines
@example(2510)  # tabs, a comma in every line, and an unclosed quote
def test_only_known_ambiguities_are_misread(tmp_path_factory, rng_seed):
    rng = Random(rng_seed)
    for _ in range(TABLES_PER_EXAMPLE):
        is_imported(saved_table(rng), tmp_path_factory.getbasetemp())


@pytest.mark.slow
def test_refusals_are_rare(tmp_path):
    rng, outcomes = Random(1), Counter()
    for table in (saved_table(rng) for _ in range(300)):
        outcomes[table.is_plain, is_imported(table, tmp_path)] += 1
    assert outcomes[True, False] <= 0.02 * outcomes[True, True]
    assert outcomes[False, True] >= 0.25 * outcomes[False, False]
