"""Compares the output that a page of the manual shows with the real one."""

import re

VARYING = re.compile(
    "|".join(
        [
            r"\d{8}T\d{6}Z-\d+-[0-9a-f]+",  # the name of a base backup
            r"(?:\d+(?:\.\.?\d+)? +)?\d{4}-\d\d-\d\d[T ][\d:.]+Z?",  # a time, and in a table the ID before it
            r"\b[0-9a-f]{8}[0-9a-f-]*\b",  # a UUID, its first part, or a key's ID
            r"(?:(?:file|rethinkdb)://|\S*/etc/)[^\s)]+|taken by [^\s,]+|/\S+/rethinkdb_data",
            r"[\w.]+:\d{4,5}\b|\bport[ =]\d+",
            r"(?<![\d.])\d+\.\d+\.\d+(?![\d.])",  # a version
            r"\b(?:leader|voter) +ok +\d+ +\d+ +\d+",  # a healthy member and its position in the log
            r"\S+(?=, (?:server|reader) )|(?:(?<=, server)|(?<=, reader)) +\d+ +\d+ +\d+",  # a process in `status`
            r"of the last [\w. ]+ can be undone",
            r"\b(?:index|entry|entries|query|undo|drop)[ :]\d+(?: to \d+|\.\.\d+)?",
            r"\b\d[\d.,]* (?:[KMG]?B|m?s|secs|seconds?|(?:rows?|changes?)/s)\b",
            r"\b\d[\d,]* (?:objects?|(?:log )?(?:segments?|entries|entry))\b",
            r"(?<= )\d+\.\d\d(?= )",  # milliseconds in a table
        ]
    )
)
"""What differs between runs and machines. Numbers of rows, tables and backups do not."""


def _normalize(text):
    lines = (" ".join(VARYING.sub("#", line).split()) for line in text.splitlines())
    return "".join(f"{line}\n" for line in lines if line)


def matches(shown, real):
    """Spacing is ignored. A line of three dots stands for any lines, and elsewhere they stand for a part of a line."""
    lines = _normalize(shown).splitlines(keepends=True)
    patterns = (r"(?:.*\n)*" if line == "...\n" else re.escape(line).replace(r"\.\.\.", ".*") for line in lines)
    return re.fullmatch("".join(patterns), _normalize(real)) is not None
