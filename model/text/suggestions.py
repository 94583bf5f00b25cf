""" "Did you mean" suggestions for mistyped names.

Input sizes are capped so that a suggestion takes about a millisecond, whatever the number and length of the names.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final

MAX_LENGTH: Final = 64  # longer input gets no suggestion
MAX_CANDIDATES: Final = 500  # maximum candidates compared


def did_you_mean(given: str, known: Iterable[str]) -> str:
    """Returns ``Did you mean `...`?``, or an empty string if no known name is close."""
    from difflib import get_close_matches

    if len(given) > MAX_LENGTH:
        return ""
    known = list(known)
    prefix = given[: given.rfind(".") + 1]  # if the database name is right, compare only the table names
    own = [name for name in known if name.startswith(prefix)]
    if prefix and own:
        near = did_you_mean(given.removeprefix(prefix), (name.removeprefix(prefix) for name in own))
        return near.replace("`", f"`{prefix}", 1)
    alike = (name for name in known if abs(len(name) - len(given)) <= 2 + len(given) // 3)
    by_lowered = {name.lower(): name for name in islice(alike, MAX_CANDIDATES)}
    found = get_close_matches(given.lower(), by_lowered, n=1)
    return f"Did you mean `{by_lowered[found[0]]}`?" if found else ""
