"""Markdown tables, in which the benchmarks print their results."""

import click


def format_number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def print_row(*cells: str | float) -> None:
    click.echo(f"| {' | '.join(cell if isinstance(cell, str) else format_number(cell) for cell in cells)} |")


def print_columns(*names: str) -> None:
    """Starts a table."""
    print_row(*names)
    print_row(*["---"] * len(names))


def read_rows(markdown: str) -> dict[str, dict[str, str]]:
    """The rows of all tables in a text, by their first cell, each with its cells by column."""
    rows = {}
    for paragraph in markdown.strip().split("\n\n"):
        if paragraph.startswith("|"):
            names, _, *lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in paragraph.splitlines())
            rows |= {cells[0]: dict(zip(names, cells, strict=True)) for cells in lines}
    return rows
