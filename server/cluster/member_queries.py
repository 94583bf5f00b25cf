"""Builds the wire-format queries that servers run internally on system tables."""

from collections.abc import Mapping
from typing import Any

import orjson

from rewinddb.model.documents import Row
from rewinddb.model.values import datum as d
from rewinddb.reql.syntax.ids import Term
from rewinddb.server.cluster.members import MEMBERS


def update_member(member_id: int, fields: Mapping[str, Any]) -> bytes:
    row = [int(Term.GET), [_table(MEMBERS), member_id]]
    return _query([int(Term.UPDATE), [row, _literal(fields)]])


def insert_member(row: Mapping[str, Any]) -> bytes:
    return _query([int(Term.INSERT), [_table(MEMBERS), _literal(row)], {"return_changes": True}])


def insert_row(table: str, row: Mapping[str, Any]) -> bytes:
    return _query([int(Term.INSERT), [_table(table), _literal(row)]])


def delete_row(table: str, key: str | int) -> bytes:
    return _query([int(Term.DELETE), [[int(Term.GET), [_table(table), key]]]])


def list_own_rows(table: str, identifier_format: str) -> bytes:
    """Builds the query for the rows that the member which runs it holds for itself."""
    return _query(_own_table(table, identifier_format))


def get_own_row(table: str, identifier_format: str, key: Any) -> bytes:
    return _query([int(Term.GET), [_own_table(table, identifier_format), _literal(key)]])


def change_own_row(table: str, identifier_format: str, key: Any, old: Row | None, new: Row | None) -> bytes:
    """Builds the write that turns `old` into `new`. It leaves out the equal fields, which may change meanwhile."""
    rows, options = _own_table(table, identifier_format), {"return_changes": "always"}
    if old is None:
        return _query([int(Term.INSERT), [rows, _literal(new)], options])
    row = [int(Term.GET), [rows, _literal(key)]]
    if new is None:
        return _query([int(Term.DELETE), [row]])
    changed = {name: new.get(name) for name in {*old, *new} if old.get(name) != new.get(name)}
    return _query([int(Term.UPDATE), [row, _literal(changed)], options])


def _own_table(name: str, identifier_format: str) -> list[Any]:
    return [*_table(name), {"read_mode": "outdated", "identifier_format": identifier_format}]


def _table(name: str) -> list[Any]:
    return [int(Term.TABLE), [[int(Term.DB), ["rethinkdb"]], name]]


def _literal(value: Any) -> list[Any]:
    return [int(Term.JSON), [d.dumps(value).decode()]]


def _query(term: list[Any]) -> bytes:
    return orjson.dumps([1, term, {}])
