"""Does for the records of query summaries what `StatementVariants.absorbs` does for an entry.

It runs Python code for each statement and each large query, but not for each text.
"""

from collections.abc import Callable, Mapping, Sequence

import numpy as np

from rewinddb.backup.recovery.reading.query_columns import Column, QueryColumns, differs, query_number, renumbered
from rewinddb.history.queries.write_groups import MIN_ROWS
from rewinddb.history.queries.write_variants import (
    BURST_QUERIES,
    MAX_TEXTS,
    WINDOW_QUERIES,
    Statement,
    StatementVariants,
    statement_of,
)

SumRows = Callable[[Column], Mapping[int, Sequence[int]]]
"""Adds up the shown rows of records with these patterns, by table."""


def absorb_records(
    variants: StatementVariants, columns: QueryColumns, shown: Column, sum_rows: SumRows
) -> tuple[Column, list[tuple[Statement, str]]]:
    """Returns which records the groups may omit, and the statements that have got variants, with their users.

    `shown` has the number of each record's rows that the filter shows.
    """
    names, is_absorbed, begun = columns.names, np.zeros(len(columns), bool), []
    positions = np.flatnonzero((shown > 0) & ~columns.has_client("") & ~columns.has_text([""]))
    if not len(positions):
        return is_absorbed, []
    first_entry = columns.first_entry
    texts, text_numbers = renumbered(columns.text[positions])
    statements = list(map(statement_of, map(names.texts.__getitem__, texts.tolist())))
    numbers = {statement: number for number, statement in enumerate(dict.fromkeys(statements))}
    keys = np.array(list(map(numbers.__getitem__, statements))).take(text_numbers)
    distinct_keys, keys = renumbered(keys + names.user_of.take(columns.client[positions]) * len(numbers))
    order = keys.astype(np.min_scalar_type(len(distinct_keys))).argsort(kind="stable")
    for at in np.split(positions[order], np.flatnonzero(differs(keys[order]))[1:]):
        user = names.clients[columns.client[at[0]]][0]
        statement = variants.get(user, statement_of(names.texts[columns.text[at[0]]]))
        if not statement.has_variants:
            if not len(at := _from_example(variants, statement, columns, at)):
                continue
            begun.append((statement, user))
        is_first = first_entry[at] == columns.log_index[at]
        statement.count(int(is_first.sum()), int(columns.time_ms[at].max()), sum_rows(columns.pattern[at]))
        is_small = is_first & (shown[at] < MIN_ROWS)
        statement.add_small(
            map(names.texts.__getitem__, _without_even_windows(columns.text[at[is_small]], statement.window_room))
        )
        for text, rows in zip(columns.text[at[~is_small]].tolist(), shown[at[~is_small]].tolist(), strict=True):
            statement.add_large(names.texts[text], rows)
        is_absorbed[at] = columns.query[at] != query_number(statement.example)
    return is_absorbed, begun


def _without_even_windows(texts: Column, room: int) -> list[int]:
    """Leaves out the whole windows in which no text has a burst. The first `room` texts belong to an earlier window."""
    count = max(len(texts) - room, 0) // WINDOW_QUERIES
    end = room + count * WINDOW_QUERIES
    windows = texts[room:end].reshape(count, WINDOW_QUERIES)
    ordered = np.sort(windows, kind="stable")
    has_burst = (ordered[:, BURST_QUERIES - 1 :] == ordered[:, : WINDOW_QUERIES - BURST_QUERIES + 1]).any(axis=1)
    kept: list[int] = np.concatenate((texts[:room], windows[has_burst].ravel(), texts[end:])).tolist()
    return kept


def _from_example(variants: StatementVariants, statement: Statement, columns: QueryColumns, at: Column) -> Column:
    """Notes the texts of a statement's records, and returns those from which it has variants."""
    texts, firsts = np.unique(columns.text[at], return_index=True)
    is_new = [columns.names.texts[text] not in statement.texts for text in texts.tolist()]
    firsts = np.sort(firsts[is_new])[: MAX_TEXTS + 1]
    for first, record in zip(firsts.tolist(), columns[at[firsts]].records(), strict=True):
        if variants.note_text(statement, record.query, record.origin, record.time_ms):
            return at[first:]
    return at[:0]
