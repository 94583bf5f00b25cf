"""Validates a row that is inserted into the system table `branches`."""

import secrets
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from rewinddb.backup.vaults.format.access import NAME
from rewinddb.branches.accounts import PASSWORD_BYTES
from rewinddb.branches.prepare.statements import read_statements
from rewinddb.branches.record import BranchRequest
from rewinddb.branches.settings import OPTIONAL_FEATURES
from rewinddb.history.restore.request import target_text
from rewinddb.model.values import datum as d
from rewinddb.model.values.datum_types import TIME
from rewinddb.proxy.auth import make_credential
from rewinddb.server.system_tables.row_parser import RowParser, checked, refuse

BRANCHES: Final = "branches"
EXPIRES: Final = "expires"
LATEST: Final = "latest"


class ParsedRequest(Struct, frozen=True):
    """A request, and the generated password of `admin`, which is shown only once; "" if there is none."""

    request: BranchRequest
    password: str


def parse_request(name: Any, row: Mapping[str, Any], now_ms: int, keep_ms: int, need_password: bool) -> ParsedRequest:
    """Validates a row. Raises ReqlOpFailedError.

    Args:
        keep_ms: the default lifetime; 0 for unlimited.
        need_password: whether any of the server's users has a password.
    """
    if not isinstance(name, str) or not NAME.match(name):
        raise refuse(
            "The `name` of a branch must be up to 64 letters, digits, - and _, starting with a letter or digit."
        )
    fields = RowParser(BRANCHES, row)
    fields.any("name")
    at, expires = fields.any("at"), fields.any(EXPIRES)
    source = fields.text("from", "")
    keeps_passwords = fields.flag("keep_passwords", default=False)
    allow = fields.any("allow") or []
    prepare = fields.text("prepare", "")
    read_only = fields.flag("read_only", default=False)
    fields.end()
    if prepare:
        checked(lambda: read_statements(prepare))
    text = "" if at is None else checked(lambda: target_text(at, now_ms, "at"))
    if text and source:
        raise refuse("`from` cannot be combined with `at`: a branch of a branch starts from its current data.")
    if not isinstance(allow, list) or any(one not in OPTIONAL_FEATURES for one in allow):
        raise refuse(f"`allow` must be a list of any of: {', '.join(OPTIONAL_FEATURES)}.")
    password = secrets.token_urlsafe(PASSWORD_BYTES) if need_password and not keeps_passwords else ""
    request = BranchRequest(
        name=name,
        at="" if text == LATEST else text,
        source=source,
        keep_ms=keep_ms if EXPIRES not in row else lifetime_ms(expires, now_ms),
        allow=tuple(allow),
        credential=make_credential(password).to_document() if password else None,
        prepare=prepare,
        read_only=read_only,
    )
    return ParsedRequest(request, password)


def lifetime_ms(expires: Any, now_ms: int) -> int:
    """Converts the field `expires` to a lifetime; 0 for unlimited. Raises ReqlOpFailedError."""
    if expires is None:
        return 0
    if not d.is_ptype(expires, TIME) or expires["epoch_time"] * 1000 <= now_ms:
        raise refuse(f"`{EXPIRES}` must be a time in the future, or null for never.")
    return int(expires["epoch_time"] * 1000) - now_ms
