"""Takes the run options of an idempotency key out of a query before its shape is looked up, and hashes its term."""

import re
from hashlib import sha256
from typing import Any, Final

import msgspec

from rewinddb.model.errors import ReqlCompileError
from rewinddb.model.log.receipts import MAX_KEY_BYTES, RequestKey
from rewinddb.model.pacing import MaybeYield, never_yield
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import literal
from rewinddb.reql.syntax.query_tags import OPTION_PATTERN

KEY_OPTION: Final = "idempotency_key"
DEADLINE_OPTION: Final = "idempotency_deadline"
KEY_MARKER: Final = b'"%b"' % KEY_OPTION.encode()  # in every query with a key, and in some documents
HASHED_BYTES: Final = 4 << 20  # between two yields

_OTHER: Final = rb'(?:(?!"idempotency_)%b|"tags":\{(?:"[^"\\]*"|[:,])*\})' % OPTION_PATTERN
_match_options: Final = re.compile(
    rb'\],\{((?:%b,)*)"%b":"([ !#-\[\]-~]{1,%d})"(?:,"%b":([1-9][0-9]{0,11}(?:\.[0-9]+)?))?((?:,%b)*)\}\]'
    % (_OTHER, KEY_OPTION.encode(), MAX_KEY_BYTES, DEADLINE_OPTION.encode(), _OTHER)
).fullmatch
"""Matches the end of a query as drivers write it. Its groups are the options before the key, its two, and the rest."""

_FUNCTION_START: Final = b"[%d,[[%d,[" % (Term.FUNC, Term.MAKE_ARRAY)
_split_variables: Final = re.compile(rb"(%b|\[%d,\[)([0-9,]+)" % (re.escape(_FUNCTION_START), Term.VAR)).split
_QUERY: Final = msgspec.json.Decoder(tuple[int, msgspec.Raw, dict[str, msgspec.Raw]])


def split_key(body: bytes) -> tuple[bytes, RequestKey] | None:
    """Returns a query without its key, and that key, if that needs no parser. None leaves the query to `pop_key`."""
    at = body.rfind(b"],{")
    if (found := _match_options(body, at)) is None or not body.startswith(b"[1,["):
        return None
    before, text, deadline, after = found.groups()
    others = before + after[1:] if after else before[:-1]
    key = RequestKey(text, float(deadline) if deadline else None, _term_digest(body[3 : at + 1]))
    return b"%b],{%b}]" % (body[:at], others), key


def pop_key(query: list[Any], body: bytes, maybe_yield: MaybeYield) -> RequestKey | None:
    """Removes the options from a parsed query, and returns its key, if any. Raises ReqlCompileError."""
    if len(query) < 3:
        return None
    text, deadline = (literal(query[2].pop(name, None)) for name in (KEY_OPTION, DEADLINE_OPTION))
    if text is None and deadline is None:
        return None
    if text.__class__ is not str or not 0 < len(encoded := text.encode(errors="surrogatepass")) <= MAX_KEY_BYTES:
        raise ReqlCompileError(f"The run option `{KEY_OPTION}` must be a string of 1 to {MAX_KEY_BYTES} bytes.", ())
    if deadline is not None and (deadline.__class__ not in (int, float) or deadline <= 0):
        raise ReqlCompileError(f"The run option `{DEADLINE_OPTION}` must be a number of seconds since 1970.", ())
    return RequestKey(encoded, deadline, _term_digest(bytes(_QUERY.decode(body)[1]), maybe_yield))


def has_key(body: bytes) -> bool:
    """Whether a query has the run option. False for a malformed one."""
    try:
        return KEY_MARKER in body and bytes(_QUERY.decode(body)[2].get(KEY_OPTION, b"null")) != b"null"
    except msgspec.DecodeError, RecursionError, UnicodeDecodeError:
        return False


def _term_digest(text: bytes, maybe_yield: MaybeYield = never_yield) -> bytes:
    """Hashes the JSON text of a term. Drivers number the variables anew whenever a query is built again."""
    if _FUNCTION_START in text:
        text = _renumbered(text, maybe_yield)
    if len(text) <= HASHED_BYTES:
        return sha256(text).digest()
    digest = sha256()
    for start in range(0, len(text), HASHED_BYTES):
        digest.update(memoryview(text)[start : start + HASHED_BYTES])
        maybe_yield()
    return digest.digest()


def _renumbered(text: bytes, maybe_yield: MaybeYield) -> bytes:
    """Numbers the variables in the order in which they appear: `x41 => x42 => x41` becomes `x0 => x1 => x0`."""
    parts = _split_variables(text)  # the text before, the start of a term, its numbers, and so on
    numbers: dict[bytes, bytes] = {}
    for at in range(2, len(parts), 3):
        parts[at] = b",".join([numbers.setdefault(one, b"%d" % len(numbers)) for one in parts[at].split(b",")])
        maybe_yield()
    return b"".join(parts)
