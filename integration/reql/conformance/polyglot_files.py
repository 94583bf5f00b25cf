"""Reads the polyglot suite's test files.

The files look like YAML but are not: after the `key:` or `- ` marker a value is
raw source text up to the next line that is less indented, so `cd: {a: [1, 2]}`
is the Python text `{a: [1, 2]}` and not a mapping.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

LANGUAGES = ("py", "cd")  # the variants that Python runs, best first

_LINE = re.compile(r"(?P<indent> *)(?:(?P<dash>- +)|(?:(?P<key>[\w.]+):(?: +|$)|(?P<tightkey>[\w.]+): *))?(?P<text>.*)")
_BLOCK_MARKERS = ("|", "|-", ">")
_ASSIGNMENT = re.compile(
    r"\s*(?P<quote>['\"]?)\s*(?P<name>[a-zA-Z][\w\[\]{}'\"]*)\s*=\s*(?P<value>[^=].+)(?P=quote)\s*", re.DOTALL
)
_NULL = re.compile(r"""(["']?)\b(?:null|nil)\b\1""")


class Source(str):
    """Source text that knows the line it starts on."""

    line: int

    def __new__(cls, text: str, line: int):
        self = super().__new__(cls, text)
        self.line = line
        return self

    def __getnewargs__(self):  # for pickling
        return str(self), self.line


@dataclass
class Case:
    """One thing to evaluate; expected is None where the suite only requires that there is no error."""

    line: int
    source: str
    expected: str | None = None
    variable: str | None = None
    runopts: dict = field(default_factory=dict)
    testopts: dict = field(default_factory=dict)


@dataclass
class Definition:
    """A `def` entry: Python evaluated by the runner, not a case of its own."""

    line: int
    variable: str
    source: str


@dataclass
class Skipped:
    """An entry for other drivers only."""

    line: int
    reason: str


@dataclass
class SuiteFile:
    name: str
    tables: list[str]
    entries: list[Case | Definition | Skipped]
    text: str

    @property
    def cases(self) -> list[Case]:
        return [entry for entry in self.entries if isinstance(entry, Case)]

    @property
    def needs_whole_server(self) -> bool:
        """Whether it names the `test` database or reads server-wide state."""
        return bool(re.search(r"""['"](test|rethinkdb)['"]|`test\.|db_list|db_create|r\.grant""", self.text))


def is_for_python(path: Path) -> bool:
    """A name such as `geo.rb.yaml` limits a file to one driver."""
    return all(suffix.startswith(".py") for suffix in path.suffixes[:-1])


def load(path: Path, name: str) -> SuiteFile:
    """Reads one suite file."""
    text = path.read_text(encoding="utf-8")
    tree = parse(text)
    tables = re.findall(r"[\w.-]+", str(tree.get("table_variable_name") or ""))
    entries = [entry for test in tree["tests"] for entry in _entries(test)]
    return SuiteFile(name, tables, entries, text)


# -- the text format


class _Line:
    def __init__(self, number: int, text: str):
        self.number, self.text = number, text


def parse(text: str):
    """Turns a suite file into dicts and lists with Source leaves."""
    lines = [
        _Line(number, line)
        for number, line in enumerate(text.splitlines(), 1)
        if line.strip() and not line.lstrip().startswith("#")
    ]
    lines.reverse()  # a stack, the next line last
    return _block(lines, 0)


def _block(lines: list[_Line], indent: int):
    """Reads the value whose lines are indented by at least `indent`."""
    value = None
    while lines:
        line = lines[-1]
        match = _LINE.fullmatch(line.text)
        depth = len(match["indent"])
        if depth < indent:
            break
        lines.pop()
        key = match["key"] or match["tightkey"]
        rest = match["text"].strip()
        if rest.startswith("#"):  # a marker with only a comment behind it has no value on this line
            rest = ""
        if match["dash"]:
            value, indent = (value, indent) if value is not None else ([], depth)
            _expect(value, list, line)
            value.append(_nested(lines, line, match, rest, indent))
        elif key:
            value, indent = (value, indent) if value is not None else ({}, depth)
            _expect(value, dict, line)
            value[key] = _nested(lines, line, match, rest, indent)
        elif value is None:
            value = Source("" if rest in _BLOCK_MARKERS else rest, line.number)
        else:
            _expect(value, Source, line)
            value = Source(f"{value}\n{rest}", value.line) if value else Source(rest, line.number)
    return value


def _nested(lines, line, match, rest, indent):
    """Reads what follows a marker: the rest of its line and the deeper lines after it."""
    if rest:
        lines.append(_Line(line.number, " " * match.start("text") + rest))
    return _block(lines, indent + 1)


def _expect(value, kind, line):
    if not isinstance(value, kind):
        raise ValueError(f"line {line.number}: {line.text.strip()!r} does not fit into a {type(value).__name__}")


# -- from the tree to cases


def _pick(value):
    """The variant for Python of a value that may be a mapping by language."""
    if not isinstance(value, dict):
        return value
    return next((value[language] for language in LANGUAGES if language in value), None)


def _as_list(value) -> list:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]


def _translate(source: str) -> str:
    """Replaces the suite's neutral words, except in quotes of their own."""
    return _NULL.sub(lambda match: match[0] if match[1] else "None", source.strip())


def _entries(test):
    """Yields the entries of one item of `tests`."""
    if not isinstance(test, dict):
        yield from _cases(_as_list(test), {})
        return
    for definition in _as_list(_pick(test.get("def"))):
        match = _ASSIGNMENT.fullmatch(definition)
        if not match:
            raise ValueError(f"line {definition.line}: a definition without a variable: {definition}")
        yield Definition(definition.line, match["name"], _translate(match["value"]))
    command = _pick({key: value for key, value in test.items() if key in LANGUAGES})
    if command is not None:
        yield from _cases(command, test)
    elif other := [value for key, value in test.items() if key in ("js", "rb", "jv")]:
        line = getattr(_as_list(other[0])[0], "line", 0)
        yield Skipped(line, "no Python variant")


def _cases(command, test: dict):
    if isinstance(command, dict):  # a variant with its own expectation
        test = {**test, **command}
        command = _pick(command)
    expected = _pick(test.get("ot"))
    for source in _as_list(command):
        match = _ASSIGNMENT.fullmatch(source)
        yield Case(
            line=source.line,
            source=_translate(match["value"] if match else source),
            expected=None if expected is None else _translate(expected),
            variable=match["name"] if match else None,
            runopts=dict(test.get("runopts") or {}),
            testopts=dict(test.get("testopts") or {}),
        )
