"""Fits the results of queries to a terminal: one field per line, and a pager."""

import shutil
import sys
from collections.abc import Iterator
from itertools import chain

import click

from rewinddb.cli.wrapping import wrap
from rewinddb.model.text.escaping import escape_line


def format_records(records: list[dict[str, str]], width: int) -> list[str]:
    """Returns a line for each field, and an empty one between records. Long values continue below their beginning."""
    from rich.cells import cell_len

    names = {field: escape_line(field) for record in records for field in record}
    indent = 2 + max((size for name in names.values() if (size := cell_len(name)) <= width // 3), default=0)
    lines: list[str] = []
    for record in records:
        for field, value in record.items():
            label = names[field]
            if cell_len(label) + 2 > indent:
                lines += wrap(label, width)
                label = ""
            for part in wrap(escape_line(value), width - indent):
                lines.append((label + " " * (indent - cell_len(label)) + part).rstrip())
                label = ""
        lines += [""] if record else ["{}", ""]
    return lines[:-1]


def page(chunks: Iterator[str]) -> None:
    """Prints a text, through the user's pager if it is longer than the terminal."""
    size, head, height = shutil.get_terminal_size(), [], 0
    try:
        while sys.stdin.isatty() and height < size.lines and (chunk := next(chunks, None)) is not None:
            head.append(chunk)
            height += chunk.count("\n") + sum(max(len(line) - 1, 0) // size.columns for line in chunk.split("\n"))
    finally:
        if height < size.lines:
            click.echo("".join(head), nl=False)
    if height < size.lines:
        for chunk in chunks:
            click.echo(chunk, nl=False)
        return
    failures = []

    def until_failure() -> Iterator[str]:
        try:
            yield from chain(head, chunks)
        except Exception as error:  # click would kill the pager, with the rows that the user is reading
            failures.append(error)

    click.echo_via_pager(until_failure())
    if failures:
        raise failures[0]
