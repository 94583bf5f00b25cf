"""Reads the query files and the answers recorded for them.

A query file is YAML: `description`; `tables` (name to `rows`, `primary_key` and
`indexes`); `fresh` (`rows` or `tables`: what is recreated before each case); `options`
(directives for all its cases); `alone: true` if nothing may run at the same time; and
`cases`, a mapping of headings to text with one case on each line:

    @bag t.filter({'a': 1})
    feed = t.changes() ;; t.insert({'id': 9}) ;; fetch(feed, 1)

Steps are separated by `;;` and may assign to a variable. The directives before them:
    @bag             the order of the results does not matter, and of messages only the
                     first line does (the rest shows the row that happened to come first)
    @type            only the types in the answer are compared
    @approx          numbers may differ in the last digits
    @run(name=value) options to run()
    @user(name)      the user who runs it
"""

import json
import re
from dataclasses import dataclass, field
from pathlib import Path

import yaml

_DIRECTIVE = re.compile(r"@(?P<name>\w+)(?:\((?P<value>(?:[^()]|\([^()]*\))*)\))?\s+")
_ASSIGNMENT = re.compile(r"(?P<name>[a-z_]\w*) = (?P<value>.+)")
_DIRECTIVES = {"bag", "type", "approx", "run", "user"}


@dataclass
class Step:
    variable: str | None
    source: str


@dataclass
class Case:
    number: int
    query: str
    steps: list[Step]
    directives: dict = field(default_factory=dict)


@dataclass
class QueryFile:
    name: str
    tables: dict
    fresh: str | None
    needs_whole_server: bool
    cases: list[Case]


def load(path: Path) -> QueryFile:
    """Reads one query file."""
    data = yaml.safe_load(path.read_text(encoding="utf-8"))
    common = _directives(data.get("options", "") + " ")[0]
    lines = [
        line.strip()
        for text in data["cases"].values()
        for line in text.splitlines()
        if line.strip() and not line.strip().startswith("# ")
    ]
    if twice := [line for line in lines if lines.count(line) > 1]:
        raise ValueError(f"{path.name} has a case twice: {twice[0]}")
    cases = [_case(number, line, common) for number, line in enumerate(lines, 1)]
    return QueryFile(path.stem, data.get("tables", {}), data.get("fresh"), data.get("alone", False), cases)


def _case(number: int, line: str, common: dict) -> Case:
    own, text = _directives(line)
    steps = []
    for part in text.split(" ;; "):
        match = _ASSIGNMENT.fullmatch(part.strip())
        steps.append(Step(match["name"], match["value"]) if match else Step(None, part.strip()))
    return Case(number, line, steps, {**common, **own})


def _directives(line: str) -> tuple[dict, str]:
    found, position = {}, 0
    while match := _DIRECTIVE.match(line, position):
        if match["name"] not in _DIRECTIVES:
            raise ValueError(f"unknown directive in {line!r}")
        found[match["name"]] = match["value"] or ""
        position = match.end()
    return found, line[position:]


def read_answers(path: Path) -> dict:
    """The recorded answers by the query's text."""
    if not path.exists():
        return {}
    return {case["query"]: case["answers"] for case in json.loads(path.read_text(encoding="utf-8"))["cases"]}


def write_answers(path: Path, server: str, answers: list[tuple[str, list]]) -> None:
    """Writes answers, one case on each line."""
    cases = ",\n".join(
        json.dumps({"query": query, "answers": found}, ensure_ascii=False, sort_keys=True) for query, found in answers
    )
    path.write_text(f'{{"server": {json.dumps(server)}, "cases": [\n{cases}\n]}}\n', encoding="utf-8")
