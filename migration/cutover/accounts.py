"""The users of this cluster after a cutover: whoever the source refused is still refused. No I/O.

Replicated users get exactly the source's grants. Since this cluster has tables that the source lacks, such as its own
system tables, a grant on a database or on everything is complemented by denials on those.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from rewinddb.migration.cutover.inventory import SHARED_SYSTEM_NAMES, scope_names
from rewinddb.migration.cutover.worker.inventory import EVERYTHING, Grants, Inventory, is_granted
from rewinddb.migration.cutover.worker.messages import SourceAdmin
from rewinddb.migration.replication.documents import REPLICATED_USERS
from rewinddb.migration.replication.users import locked_user
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect
from rewinddb.model.users import USERS, User, UserGrants, with_credential
from rewinddb.proxy.auth import Credential, make_credential
from rewinddb.reql.context.permissions import ADMIN, LOCAL, SYSTEM_DB
from rewinddb.server.system_tables.table import system_table_uuid


class Accounts(NamedTuple):
    """The users after a cutover.

    Attributes:
        documents: The documents of all users, by name.
        replicated: The users that come from the source.
        unshared: The users whose local password may differ from the source's.
    """

    documents: dict[str, User]
    replicated: list[str]
    unshared: set[str]

    def effects(self, catalog: Catalog) -> list[Effect]:
        return USERS.changes(catalog, self.documents)


def accounts_after_cutover(
    catalog: Catalog, source: Inventory, admin: SourceAdmin, system_tables: Iterable[str]
) -> Accounts:
    """`system_tables` are the names of all local system tables."""
    present, replicated_before = USERS.all(catalog), REPLICATED_USERS.all(catalog)
    names = {**scope_names(catalog), **{system_table_uuid(name): f"{SYSTEM_DB}.{name}" for name in system_tables}}
    shared = {*source.tables, *SHARED_SYSTEM_NAMES.values()}
    local_tables = {uuid: name for uuid, name in names.items() if "." in name and name not in shared}
    uuids = {name: uuid for uuid, name in names.items()}
    documents = {name: user for name, user in present.items() if name not in replicated_before}
    replicated = sorted(source.users.keys() - documents.keys())
    for name in replicated:
        permissions = _permissions(source.users[name].grants, uuids, local_tables)
        documents[name] = replace(present.get(name) or locked_user(), permissions=permissions)
    unshared = {
        name
        for name, user in documents.items()
        if name in source.users and not user.is_locked and (user.has_password or source.users[name].has_password)
    }
    documents[ADMIN], is_shared = _admin(present[ADMIN], source.users[ADMIN].has_password, admin.password)
    return Accounts(documents, replicated, unshared - {ADMIN} if is_shared else unshared)


def _permissions(grants: Grants, uuids: Mapping[str, str], local_tables: Mapping[str, str]) -> UserGrants:
    """Translates grants. `uuids` maps scope names to UUIDs; `local_tables` names the local-only tables by UUID."""
    known = {scope: dict(granted) for scope, granted in grants.items() if scope in uuids}
    tables = {uuids[scope]: granted for scope, granted in known.items() if "." in scope}
    for uuid, name in sorted(local_tables.items()):
        if uuid not in tables and (denied := [one for one in LOCAL if is_granted(grants, one, name)]):
            tables[uuid] = dict.fromkeys(denied, False)
    databases = {uuids[scope]: granted for scope, granted in known.items() if "." not in scope}
    return UserGrants(global_scope=dict(grants.get(EVERYTHING, {})), databases=databases, tables=tables)


def _admin(document: User, has_source_password: bool, password: str | None) -> tuple[User, bool]:
    """Returns the document of `admin` and whether it has the source's password. A different local one is kept."""
    if not has_source_password:
        password = ""
    if password is None:
        return document, False
    if Credential.from_document(document).matches(password):
        return (replace(document, copied_salt=document.salt) if password else document), True
    if not password or (document.has_password and document.copied_salt != document.salt):
        return document, False
    copied = with_credential(document, make_credential(password).to_document())
    return replace(copied, copied_salt=copied.salt), True
