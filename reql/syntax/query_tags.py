"""Takes the run option `tags` out of a query before its shape is looked up, since they differ with each request."""

import re
from typing import Any, Final

import msgspec
import orjson

from rewinddb.model.errors import BadSetting, ReqlCompileError
from rewinddb.model.log.receipts import RequestKey
from rewinddb.model.tags import MAX_TAGS, MAX_VALUE_CHARACTERS, NAME, Tags, checked_tags, is_label
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import literal

TAGS_MARKER: Final = b'"tags"'  # in every query with tags, and in some documents
OPTIONS_BYTES: Final = 32 << 10  # the end of a query that is searched for its label and tags

_TAG: Final = rb'"%b":"[^"\\]{0,%d}"' % (NAME.pattern.encode(), MAX_VALUE_CHARACTERS)
OPTION_PATTERN: Final = rb'"(?!tags")\w+":(?:\[%d,\["[\w-]+"\]\]|\w+|"[^"\\]*")' % Term.DB
_match_options: Final = re.compile(
    rb'\],\{((?:%b,)*)"tags":(\{%b(?:,%b){0,%d}\})((?:,%b)*)\}\]'
    % (OPTION_PATTERN, _TAG, _TAG, MAX_TAGS - 1, OPTION_PATTERN)
).fullmatch
"""Matches the end of a query as drivers write it. Its groups are the options before the tags, these, and the rest."""


class _ShownOptions(msgspec.Struct):
    query_label: Any = None
    tags: Any = None


_QUERY: Final = msgspec.json.Decoder(tuple[int, msgspec.Raw, _ShownOptions])


class RequestParameters(list[Any]):
    """The literals of a query that has tags or an idempotency key."""

    __slots__ = ("key", "tags")
    tags: Tags | None
    key: RequestKey | None


def with_options(parameters: list[Any], tags: Tags | None, key: RequestKey | None) -> RequestParameters:
    extended = RequestParameters(parameters)
    extended.tags, extended.key = tags, key
    return extended


def split_tags(body: bytes) -> tuple[bytes, Tags] | None:
    """Returns a query without its tags, and these, if that needs no parser. None leaves the query to `pop_tags`."""
    at = body.rfind(b"],{")
    if (found := _match_options(body, at)) is None:
        return None
    before, tags, after = found.groups()
    try:
        return b"%b],{%b}]" % (body[:at], before + after[1:] if after else before[:-1]), orjson.loads(tags)
    except orjson.JSONDecodeError:
        return None


def pop_tags(query: list[Any]) -> Tags | None:
    """Removes the option from a parsed query, and returns its tags, if any. Raises ReqlCompileError."""
    if len(query) < 3 or "tags" not in query[2]:
        return None
    raw = query[2].pop("tags")
    if raw.__class__ is list and len(raw) == 3 and raw[:2] == [Term.MAKE_OBJ, []]:
        raw = raw[2]
    try:
        if raw.__class__ is dict and len(raw) <= MAX_TAGS:
            raw = {name: literal(value) for name, value in raw.items()}
        return {} if raw is None else checked_tags(raw)
    except BadSetting as error:
        raise ReqlCompileError(error.message, ()) from error


def label_and_tags(body: bytes) -> tuple[str, Tags]:
    """Returns what a listing or a log shows with a query. Each is empty if it is absent or invalid."""
    end = body[-OPTIONS_BYTES:]
    if TAGS_MARKER not in end and b'"query_label"' not in end:
        return "", {}
    try:
        options = _QUERY.decode(body)[2]
        tags = pop_tags([0, None, {"tags": options.tags}])
    except (*UNDECODABLE, ReqlCompileError):
        return "", {}  # the query is about to fail
    return options.query_label if is_label(options.query_label) else "", tags or {}
