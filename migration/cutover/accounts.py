"""The users of this cluster after a cutover: whoever the source refused is still refused. No I/O.

Replicated users get exactly the source's grants. Since this cluster has tables that the source lacks, such as its own
system tables, a grant on a database or on everything is complemented by denials on those.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from rewinddb.migration.cutover.inventory import SHARED_SYSTEM_NAMES, scope_names
from rewinddb.migration.cutover.worker.inventory import EVERYTHING, Grants, Inventory, is_granted
from rewinddb.migration.cutover.worker.messages import SourceAdmin
from rewinddb.migration.replication.documents import REPLICATED_USERS
from rewinddb.migration.replication.users import locked_user
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.proxy.auth import LOCKED, Credential, make_credential
from rewinddb.reql.permissions import ADMIN, LOCAL, SYSTEM_DB, USERS
from rewinddb.server.jobs.documents import Row, delete_effect, put_effect
from rewinddb.server.system_tables.table import system_table_uuid

COPIED_SALT: Final = "copied_salt"  # in the document of `admin`: the salt of a password that a cutover has set


class Accounts(NamedTuple):
    """The users after a cutover.

    Attributes:
        documents: The documents of all users, by name.
        replicated: The users that come from the source.
        unshared: The users whose local password may differ from the source's.
    """

    documents: dict[str, Row]
    replicated: list[str]
    unshared: set[str]

    def effects(self, catalog: Catalog) -> list[Effect]:
        present = catalog.documents(USERS)
        changed = [put_effect(USERS, name, user) for name, user in self.documents.items() if present.get(name) != user]
        return [*changed, *(delete_effect(USERS, name) for name in sorted(present.keys() - self.documents.keys()))]


def accounts_after_cutover(
    catalog: Catalog, source: Inventory, admin: SourceAdmin, system_tables: Iterable[str]
) -> Accounts:
    """`system_tables` are the names of all local system tables."""
    present, replicated_before = catalog.documents(USERS), REPLICATED_USERS.all(catalog)
    names = {**scope_names(catalog), **{system_table_uuid(name): f"{SYSTEM_DB}.{name}" for name in system_tables}}
    shared = {*source.tables, *SHARED_SYSTEM_NAMES.values()}
    local_tables = {uuid: name for uuid, name in names.items() if "." in name and name not in shared}
    uuids = {name: uuid for uuid, name in names.items()}
    documents = {name: user for name, user in present.items() if name not in replicated_before}
    replicated = sorted(source.users.keys() - documents.keys())
    for name in replicated:
        permissions = _permissions(source.users[name].grants, uuids, local_tables)
        documents[name] = {**(present.get(name) or locked_user()), "permissions": permissions}
    unshared = {
        name
        for name, user in documents.items()
        if name in source.users
        and not user.get(LOCKED)
        and (user.get("has_password") or source.users[name].has_password)
    }
    documents[ADMIN], is_shared = _admin(present[ADMIN], source.users[ADMIN].has_password, admin.password)
    return Accounts(documents, replicated, unshared - {ADMIN} if is_shared else unshared)


def _permissions(grants: Grants, uuids: Mapping[str, str], local_tables: Mapping[str, str]) -> Row:
    """Translates grants. `uuids` maps scope names to UUIDs; `local_tables` names the local-only tables by UUID."""
    known = {scope: dict(granted) for scope, granted in grants.items() if scope in uuids}
    tables = {uuids[scope]: granted for scope, granted in known.items() if "." in scope}
    for uuid, name in sorted(local_tables.items()):
        if uuid not in tables and (denied := [one for one in LOCAL if is_granted(grants, one, name)]):
            tables[uuid] = dict.fromkeys(denied, False)
    databases = {uuids[scope]: granted for scope, granted in known.items() if "." not in scope}
    return {"global": dict(grants.get(EVERYTHING, {})), "databases": databases, "tables": tables}


def _admin(document: Row, has_source_password: bool, password: str | None) -> tuple[Row, bool]:
    """Returns the document of `admin` and whether it has the source's password. Keeps one that the operator set."""
    if not has_source_password:
        password = ""
    if password is None:
        return document, False
    if Credential.from_document(document).matches(password):
        return document, True
    if not password or (document.get("has_password") and document.get(COPIED_SALT) != document["salt"]):
        return document, False
    copied = make_credential(password).applied_to(document)
    return {**copied, "has_password": True, COPIED_SALT: copied["salt"]}, True
