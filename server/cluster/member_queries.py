"""Builds the wire-format queries that servers run internally on the `members` and `invitations` tables."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import orjson

from rewinddb.reql.syntax.ids import Term
from rewinddb.server.cluster.members import INVITATIONS, MEMBERS


def update_member(member_id: int, fields: Mapping[str, Any]) -> bytes:
    row = [int(Term.GET), [_table(MEMBERS), member_id]]
    return _query([int(Term.UPDATE), [row, _literal(fields)]])


def insert_member(row: Mapping[str, Any]) -> bytes:
    """Builds the query that adds a member and returns its row."""
    return _query([int(Term.INSERT), [_table(MEMBERS), _literal(row)], {"return_changes": True}])


def delete_member(member_id: int) -> bytes:
    return _query([int(Term.DELETE), [[int(Term.GET), [_table(MEMBERS), member_id]]]])


def insert_invitation(row: Mapping[str, Any]) -> bytes:
    return _query([int(Term.INSERT), [_table(INVITATIONS), _literal(row)]])


def delete_invitation(invitation_id: str) -> bytes:
    return _query([int(Term.DELETE), [[int(Term.GET), [_table(INVITATIONS), invitation_id]]]])


def _table(name: str) -> list[Any]:
    return [int(Term.TABLE), [[int(Term.DB), ["rethinkdb"]], name]]


def _literal(value: Any) -> list[Any]:
    return [int(Term.JSON), [orjson.dumps(value).decode()]]


def _query(term: list[Any]) -> bytes:
    return orjson.dumps([1, term, {}])
