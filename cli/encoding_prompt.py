"""Lets the user at a terminal choose the encoding of an ambiguous file."""

from collections.abc import Sequence

import click

from rewinddb.cli.output import print_message
from rewinddb.dump.formats.text_encodings import Reading
from rewinddb.model.text.escaping import escape_line


def ask_for_reading(name: str, readings: Sequence[Reading]) -> Reading | None:
    """A `text_decoder.ChooseReading`."""
    print_message(escape_line(f"The file {name} is not UTF-8, and can be read in several ways:"))
    for number, reading in enumerate(readings, 1):
        print_message(escape_line(f"  {number}  {reading}"))
    number = click.prompt(
        "Which one is right (0 for none)?", type=click.IntRange(0, len(readings)), prompt_suffix=" ", err=True
    )
    return readings[number - 1] if number else None
