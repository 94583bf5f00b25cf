"""Serializes queries as a driver does."""

from typing import Any

from rethinkdb.ast import ReQLEncoder


def body_of(query: Any, **options: Any) -> bytes:
    return ReQLEncoder().encode([1, query, options]).encode()
