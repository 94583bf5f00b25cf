"""Fits lines to the width of a terminal."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from rewinddb.cli.time_text import localize_times
from rewinddb.model.text.escaping import escape_line

INDENT: Final = " " * 4


def fits_width(lines: Iterable[str], width: int) -> bool:
    from rich.cells import cell_len  # slow to import

    return all(cell_len(line) <= width for line in lines)


def wrap(text: str, width: int) -> Iterator[str]:
    """Yields parts of at most `width` cells, which end after a space where one is near."""
    from rich.cells import cell_len

    start = 0
    while True:
        part = text[start : start + max(width, 1)]
        while len(part) > 1 and (excess := cell_len(part) - width) > 0:
            part = part[: max(len(part) - (excess + 1) // 2, 1)]
        if start + len(part) == len(text):
            yield part
            return
        part = part[: part.rfind(" ", len(part) // 2) + 1] or part
        yield part
        start += len(part)


def wrap_indented(text: str, width: int | None) -> list[str]:
    """Returns a text as indented lines; as a single one if `width` is None."""
    parts = [text] if width is None else wrap(escape_line(text), width - len(INDENT))
    return [INDENT + part.strip() for part in parts if part.strip()]


def wrap_hanging(line: str, width: int | None) -> list[str]:
    """Continues an escaped line on indented ones where it does not fit."""
    first = line if width is None else next(wrap(line, width))
    return [first.rstrip(), *wrap_indented(line[len(first) :], width)]


def fill(parts: Iterable[str], width: int) -> list[str]:
    """Joins parts with spaces into lines of at most `width` cells. A wider part has a line of its own."""
    lines: list[str] = []
    for part in parts:
        if lines and fits_width([longer := f"{lines[-1]} {part}"], width):
            lines[-1] = longer
        else:
            lines.append(part)
    return lines


def wrap_prose(lines: Iterable[str], width: int | None) -> Iterator[str]:
    """Breaks sentences between words, but never within backquotes, so that a command can still be pasted."""
    for line in map(localize_times, lines):  # an offset is longer than `Z`
        if width is None or fits_width([line], width):
            yield line
        else:
            yield from fill(re.findall(r"(?:`[^`]*`|[^ ])+", line), width)
