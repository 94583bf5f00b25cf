"""The literal prefix of a regular expression (`Rule.PREFIX`)."""

import re
from functools import lru_cache
from typing import Final

import re2

MAX_PATTERN: Final = 1000  # characters

# A caret, followed by characters that stand for themselves. Each is either no metacharacter, or a backslash and ASCII
# punctuation other than "_", which is what the four ranges list. So `^a\.b\d+` captures `a\.b`.
_ANCHORED: Final = re.compile(r"\^((?:[^\\.+*?()\[\]{}^$]|\\[!-/:-@\[-^`{-~])+)")
_NOT_A_QUANTIFIER: Final = (".", "$", "[", r"\d", r"\w", r"\s")  # even `(?i)` and `\Q\E` pass a quantifier on


def literal_prefix(pattern: str) -> str:
    """Returns a text with which all matching strings begin. It is empty if none is known."""
    # An anchor binds only its own alternative: "^ab|c" also matches "xc".
    found = _ANCHORED.match(pattern) if len(pattern) <= MAX_PATTERN and "|" not in pattern else None
    if found is None:
        return ""
    prefix, rest = re.sub(r"\\(.)", r"\1", found[1]), pattern[found.end() :]
    # An invalid pattern must still fail when no row has its prefix. "a" stands in for the prefix, so that patterns
    # which differ only there share one cached check.
    if rest and not _is_valid("a" + rest):  # the scan reports it
        return ""
    # A quantifier can remove the last character: "^abc?" matches "ab", whereas "^abc." requires all three.
    return prefix if not rest or rest.startswith(_NOT_A_QUANTIFIER) else prefix[:-1]


@lru_cache(maxsize=256)
def _is_valid(pattern: str) -> bool:
    options = re2.Options()
    options.log_errors = False
    try:
        re2.compile(pattern.encode(), options)
    except re2.error:
        return False
    return True
