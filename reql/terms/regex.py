"""Regular expressions: the `match` term, and fast boolean matching (terms/string.cc).

Offsets are in UTF-8 bytes, as RE2 reports them.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from typing import Any, Final

import re2

from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.values import as_string, check_array_size
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import fail, fail_limit, term
from rewinddb.reql.syntax.traits import ALL, RETURNS_OBJECT, SIZE_UNKNOWN

MAX_PATTERN_BYTES: Final = 128 << 10
MAX_GROUPS_BYTES: Final = 64 << 20  # a search records each group's offsets for each program step
MAX_WORK: Final = 500_000_000  # program steps times text bytes; 10 s for a worst-case pattern
MAX_CACHED_STEPS: Final = 2_000_000  # about 40 MB
MAX_SEARCH_S: Final = 10.0  # the projected CPU time of a search beyond `MAX_WORK`
MIN_MEASURED_S: Final = 1.0  # before a projection counts, since RE2 first has to build its automaton
MIN_THREADED_WORK: Final = 1_000_000


class _Pattern:
    """A compiled regular expression, with the properties that each search needs cached."""

    __slots__ = ("groups", "search", "steps")
    cached_steps = 0  # of all that were compiled since the cache was last cleared

    def __init__(self, compiled: Any) -> None:
        self.search = compiled.search
        self.groups: int = compiled.groups
        self.steps: int = compiled.programsize


def _max_work(pattern: _Pattern, size: int) -> int:
    """Returns the cost of searching `size` bytes in the worst case. Raises if the groups take too much memory."""
    steps, groups = pattern.steps, pattern.groups
    if 16 * steps * groups > MAX_GROUPS_BYTES:
        fail_limit(f"The regular expression has too many groups ({groups}) for its size ({steps} steps).")
    return steps * size * (50 + groups) // 50


def _check_speed(env: Env, pattern: _Pattern, raw: bytes, work: int) -> None:
    """Raises unless a search is fast enough, going by searches of the parts of its text.

    A search cannot be interrupted. RE2 nearly always needs one pass, whatever the pattern's size, but only a trial can
    tell. An index function or write hook has no threads, and must decide alike on all servers, so it assumes the worst.
    """
    message = f"The regular expression is too large ({pattern.steps} steps) to search {len(raw)} bytes with it."
    threads, cpu_s = env.world.threads, 0.0
    if threads is None:
        fail_limit(message)

    def measure(part: bytes) -> float:
        start_s = env.world.cpu_seconds()
        pattern.search(part)
        return env.world.cpu_seconds() - start_s

    size = len(raw) * MAX_WORK // (4 * work) + 1
    for start in range(0, len(raw), size):
        cpu_s += threads.run(env, partial(measure, raw[start : start + size]))
        if cpu_s > max(MIN_MEASURED_S, MAX_SEARCH_S * (start + size) / len(raw)):
            fail_limit(message)


@lru_cache(maxsize=1000)
def _pattern(text: str) -> _Pattern:
    if len(text) > MAX_PATTERN_BYTES:
        fail_limit(f"The regular expression is over size limit `{MAX_PATTERN_BYTES}` bytes.")
    options = re2.Options()
    options.log_errors = False
    try:
        pattern = _Pattern(re2.compile(text.encode(), options))
    except re2.error as error:
        reason = error.args[0]
        reason = reason.decode(errors="replace") if isinstance(reason, bytes) else str(reason)
        portion = reason.partition(": ")[2]
        fail(f"Error in regexp `{text}` (portion `{portion}`): {reason}")
    _Pattern.cached_steps += pattern.steps
    if _Pattern.cached_steps > MAX_CACHED_STEPS:  # a thousand large patterns would take gigabytes
        _Pattern.cached_steps = pattern.steps
        _pattern.cache_clear()
        re2.purge()
    return pattern


def _search(env: Env, pattern: _Pattern, raw: bytes) -> Any:
    work = _max_work(pattern, len(raw))
    if work > MAX_WORK:
        _check_speed(env, pattern, raw, work)
    if work < MIN_THREADED_WORK or env.world.threads is None:
        return pattern.search(raw)
    return env.world.threads.run(env, lambda: pattern.search(raw))


def _group(found: Any, number: int, raw: bytes) -> dict[str, Any] | None:
    start, end = found.span(number)
    if start < 0:
        return None
    return {"end": end, "start": start, "str": raw[start:end].decode(errors="replace")}


@term(Term.MATCH, "match", "2", takes=(as_string, as_string), traits=RETURNS_OBJECT | SIZE_UNKNOWN, lifts=ALL)
def match(env: Env, text: str, pattern: str) -> dict[str, Any] | None:
    """Returns the first match with its groups, or null."""
    compiled = _pattern(pattern)
    raw = text.encode()
    found = _search(env, compiled, raw)
    if found is None:
        return None
    groups = [_group(found, number, raw) for number in range(1, compiled.groups + 1)]
    check_array_size(env, len(groups))
    whole = _group(found, 0, raw)
    assert whole is not None
    return {**whole, "groups": groups}


def does_match(env: Env, text: str, pattern: str) -> bool:
    """Whether the pattern matches anywhere in the text."""
    compiled = _pattern(pattern)
    check_array_size(env, compiled.groups)
    return _search(env, compiled, text.encode()) is not None


# ---- literal patterns ------------------------------------------------------------------------------------------

SHORT_TEXT_LENGTH: Final = 1 << 12  # below this length, most searches are fast
_LITERAL_PATTERN: Final = re.compile(r"(\(\?i\))?([^\\.+*?()\[\]{}]{0,200})\Z")


def searcher(env: Env, pattern: Any, rows: Sequence[Any] = (), path: Sequence[str] = ()) -> Callable[[str], bool]:
    """Returns `does_match` for one pattern. Literal words, also joined by `|`, bypass the regex engine.

    If the caller will search the field at `path` in each of `rows`, the searches that need a thread share one call.
    """
    general = _general_searcher(env, as_string(env, pattern), rows, path)
    words = _literal_tests(pattern)
    if words is None:
        return general
    is_case_sensitive, tests = words
    if is_case_sensitive and len(tests) == 1 and tests[0][0] is str.__contains__:
        word = tests[0][1]
        return lambda text: word in text if len(text) < SHORT_TEXT_LENGTH else general(text)

    def search(text: str) -> bool:
        if len(text) >= SHORT_TEXT_LENGTH:
            return general(text)
        if not is_case_sensitive:
            if not text.isascii():
                return general(text)  # a non-ASCII letter may case-fold to an ASCII one
            text = text.lower()
        return any(test(text, word) for test, word in tests)

    return search


def _general_searcher(env: Env, pattern: str, rows: Sequence[Any], path: Sequence[str]) -> Callable[[str], bool]:
    compiled = _pattern(pattern)
    check_array_size(env, compiled.groups)
    has_little_work = _max_work(compiled, SHORT_TEXT_LENGTH) < MIN_THREADED_WORK
    search = compiled.search
    known: dict[str, bool] | None = None

    def does_match(text: str) -> bool:
        nonlocal known
        raw = text.encode()
        if has_little_work and len(raw) < SHORT_TEXT_LENGTH:
            return search(raw) is not None
        work = _max_work(compiled, len(raw))
        if work < MIN_THREADED_WORK:
            return search(raw) is not None
        if known is None:
            known = _search_together(env, compiled, _texts_at(rows, path))
        return known[text] if text in known else _search(env, compiled, raw) is not None

    return does_match


def _texts_at(rows: Sequence[Any], path: Sequence[str]) -> Iterator[str]:
    for value in rows:
        for name in path:
            value = value.get(name) if value.__class__ is dict else None
        if value.__class__ is str:
            yield value


def _search_together(env: Env, pattern: _Pattern, texts: Iterator[str]) -> dict[str, bool]:
    """Searches the long texts in one call of a thread, as many as have the worst-case cost of one allowed search."""
    threads = env.world.threads
    if threads is None:
        return {}
    chosen, work_left = [], MAX_WORK
    for text in texts:
        work = _max_work(pattern, len(text.encode()))
        if MIN_THREADED_WORK <= work <= work_left:
            chosen.append(text)
            work_left -= work
    if not chosen:
        return {}
    found: dict[str, bool] = threads.run(
        env, lambda: {text: pattern.search(text.encode()) is not None for text in chosen}
    )
    return found


StringTest = tuple[Callable[[str, str], bool], str]


@lru_cache(maxsize=1000)
def _literal_tests(pattern: str) -> tuple[bool, list[StringTest]] | None:
    """Returns (is case-sensitive, string tests) if the pattern has only literal words and anchors, else None."""
    found = _LITERAL_PATTERN.match(pattern)
    if found is None:
        return None
    is_case_sensitive = found[1] is None
    if not is_case_sensitive and not pattern.isascii():
        return None
    tests: list[StringTest] = []
    for part in found[2].split("|"):
        word = part.removeprefix("^").removesuffix("$")
        if "^" in word or "$" in word:
            return None
        begins, ends = part.startswith("^"), part.endswith("$")
        test = (
            str.__eq__ if begins and ends else str.startswith if begins else str.endswith if ends else str.__contains__
        )
        tests.append((test, word if is_case_sensitive else word.lower()))
    return is_case_sensitive, tests
