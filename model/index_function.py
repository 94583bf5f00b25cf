"""The interface between the compiler of index functions and the storage layer, so that neither imports the other."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

Fields = frozenset[str]
"""A subset of a row's field names."""

Rows = list[Any]
"""Rows, decoded at least as far as the requested fields."""

Decode = Callable[[Sequence[bytes]], Rows]
"""Decodes rows from their JSON texts."""


class IndexFunction(NamedTuple):
    """How the keys of one index are computed."""

    keys_of: Callable[[Rows], list[list[bytes]]]  # each row's encoded index keys; [] if it has none
    fields: Fields | None  # the only fields that affect a row's keys; None if unknown
    decoder: Callable[[Fields | None], Decode]  # builds a decoder for the given fields; None means all
