"""Finds what still distinguishes a destination from the server whose present state was restored into it.

A restore drops nothing, and changes nobody's access, because the destination may serve other applications too. For a
move back to RethinkDB those steps are needed, so they are returned as queries for the operator to review. All names are
those after the restore, so a dry run finds the same queries.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from rewinddb.dump.driver_client import RAW_FORMATS, DriverSession, PermissionDenied, is_rewinddb, r
from rewinddb.dump.formats.archive_format import TableInfo
from rewinddb.migration.cutover.worker.identity import password_salt
from rewinddb.migration.cutover.worker.inventory import EVERYTHING, Grants, grants_by_user
from rewinddb.migration.cutover.worker.layouts import shape_of, usual_layout
from rewinddb.migration.restore_into.accounts import grant_query
from rewinddb.migration.restore_into.target_tables import TableAtTarget
from rewinddb.model.documents import Row
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE
from rewinddb.model.table_definition import DEFAULT_SETTINGS, valid_settings
from rewinddb.reql.context.permissions import ADMIN, GLOBAL

_SYSTEM: Final = r.db(SYSTEM_DATABASE)
_USERS: Final = f'r.db("{SYSTEM_DATABASE}").table("users")'


class Remainder(NamedTuple):
    """`queries` are Python, to run at the destination in this order. `notices` name what no query can carry over."""

    queries: list[str]
    notices: list[str]


def find_remainder(source: DriverSession, destination: DriverSession, tables: Sequence[TableAtTarget]) -> Remainder:
    """`tables` are all those of the source. Raises ToolFailed."""
    infos, databases = {str(table.name): table.info for table in tables}, set(source.run("list databases", r.db_list()))
    listed = destination.run("list tables", _SYSTEM.table("table_config").order_by("db", "name"))
    configs, remainder = {f"{config['db']}.{config['name']}": config for config in listed}, Remainder([], [])
    if configs and not is_rewinddb(destination):  # there, each member has every table
        _compare_replicas(destination, configs, set(infos), remainder)
    remainder.queries.extend(_schema_queries(destination, configs, databases, infos))
    try:
        _compare_accounts(source, destination, {EVERYTHING, *databases, *infos}, remainder)
    except PermissionDenied as error:
        remainder.notices.append(f"Users and permissions were not compared, which needs `admin` on both sides: {error}")
    return remainder


def _compare_replicas(
    destination: DriverSession, configs: Mapping[str, Row], names: set[str], found: Remainder
) -> None:
    """Gives the tables that the restore creates as many replicas as is usual there, or as a table that is dropped.

    A renamed table arrives as a new one with a single replica, so these queries must precede the drops.
    """
    shapes = {name: shape_of(config["shards"]) for name, config in configs.items()}
    dropped, new = shapes.keys() - names, names - shapes.keys()
    usual = usual_layout([config["shards"] for config in configs.values()])
    assert usual is not None
    replicas = max([shape_of(usual)[1], *(shapes[name][1] for name in dropped)])
    # An existing table keeps its layout. But if only the drops remain, an earlier run may have created it.
    lacking = [name for name in sorted(new or (names if dropped else ())) if shapes.get(name, (1, 1))[1] < replicas]
    if not lacking:
        return
    try:
        servers = destination.run("list servers", _SYSTEM.table("server_config"))
        possible = min(replicas, sum("default" in server["tags"] for server in servers))
    except PermissionDenied:
        possible = replicas  # the query says so if there are too few
    for name in lacking:
        shards, present = shapes.get(name, (1, 1))
        if possible > present:
            found.queries.append(f"{_term(name)}.reconfigure(shards={shards}, replicas={possible})")
            found.queries.append(f"{_term(name)}.wait()")
        if possible < replicas:
            found.notices.append(
                f"{name} needs {replicas} replicas like other tables there, but too few servers have the tag "
                "`default`. Reconfigure it with other tags before you drop a table."
            )


def _schema_queries(
    destination: DriverSession, configs: Mapping[str, Row], databases: set[str], infos: Mapping[str, TableInfo]
) -> Iterator[str]:
    present = set(destination.run("list databases", r.db_list()))
    restored = {name.partition(".")[0] for name in infos}
    yield from (f"r.db_create({_quote(name)})" for name in sorted(databases - present - restored))
    yield from (f"r.db_drop({_quote(name)})" for name in sorted(present - databases))
    for name, config in configs.items():
        if name in infos:
            yield from _table_queries(_term(name), config, infos[name])
        elif config["db"] in databases:
            yield f"{_term(config['db'])}.table_drop({_quote(config['name'])})"


def _table_queries(table: str, config: Row, info: TableInfo) -> Iterator[str]:
    for index in sorted(set(config["indexes"]) - {one.name for one in info.indexes}):
        yield f"{table}.index_drop({_quote(index)})"
    if config.get("write_hook") and info.hook is None:
        yield f"{table}.set_write_hook(None)"
    settings = {**DEFAULT_SETTINGS, **valid_settings(info.settings)}
    if changed := {name: value for name, value in settings.items() if config.get(name) != value}:
        yield f"{table}.config().update({json.dumps(changed)})"


def _compare_accounts(source: DriverSession, destination: DriverSession, scopes: set[str], found: Remainder) -> None:
    (users, grants), (their_users, their_grants) = _read_accounts(source), _read_accounts(destination)
    keys = source.run("list credentials", _SYSTEM.table("user_credentials").pluck("id", "salt"), **RAW_FORMATS)
    salts, has_extensions = {row["id"]: row["salt"] for row in keys}, is_rewinddb(destination)
    scopes = scopes | {f"{SYSTEM_DATABASE}.{name}" for name in destination.run("list tables", _SYSTEM.table_list())}
    for name, user in sorted(users.items()):
        theirs = their_users.get(name)
        # A random password keeps others out until the operator has set the right one.
        password = "r.uuid()" if user["password"] else "False"
        if theirs is None:
            found.queries.append(f'{_USERS}.insert({{"id": {_quote(name)}, "password": {password}}})')
        if notice := _password_notice(destination, user, theirs, salts.get(name)):
            found.notices.append(notice)
        if name != ADMIN:
            own, lost = _supported_grants(grants.get(name, {}), scopes, has_extensions=has_extensions)
            found.queries.extend(_grant_queries(name, own, their_grants.get(name, {}), scopes))
            limits = (key for key in sorted(user.keys() - {"id", "password"}) if user[key] != (theirs or {}).get(key))
            if lost := [*lost, *(f"`{key}`" for key in limits)]:
                found.notices.append(f"The user `{name}` loses these settings: {', '.join(lost)}.")
    found.queries.extend(f"{_USERS}.get({_quote(name)}).delete()" for name in sorted(their_users.keys() - users.keys()))


def _read_accounts(session: DriverSession) -> tuple[dict[str, Row], dict[str, Grants]]:
    users = {row["id"]: row for row in session.run("list users", _SYSTEM.table("users"))}
    return users, grants_by_user(session.run("list permissions", _SYSTEM.table("permissions")))


def _password_notice(destination: DriverSession, user: Row, theirs: Row | None, salt: str | None) -> str:
    """Returns "" if the user's password is known to work at the destination."""
    name, has_password = user["id"], theirs is not None and theirs["password"]
    if not user["password"]:
        return f"The user `{name}` has a password only at the destination, and keeps it." if has_password else ""
    if theirs is not None and not has_password:
        return f"Anybody can log in as `{name}` at the destination. Set its password there, which cannot be copied."
    if theirs is None:
        return f"The password of `{name}` cannot be copied. Set it at the destination."
    # Setting a password draws a new salt, and a conversion copies it. Equal salts thus mean an unchanged password.
    try:
        if password_salt(destination.target, name) == salt:
            return ""
    except ToolFailed as error:
        return f"The password of `{name}` was not compared: {error}"
    return f"The password of `{name}` was set separately on each side. Make sure that it works at the destination."


def _supported_grants(grants: Grants, scopes: set[str], *, has_extensions: bool) -> tuple[Grants, list[str]]:
    """Splits off what RethinkDB lacks: the permission `history`, and grants on RewindDB's own system tables."""
    supported: Grants = {}
    lost = []
    for scope, granted in sorted(grants.items()):
        for permission, is_granted in sorted(granted.items()):
            if scope in scopes and (has_extensions or permission in GLOBAL):
                supported.setdefault(scope, {})[permission] = is_granted
            else:
                lost.append(f"`{permission}` on {scope or 'everything'}")
    return supported, lost


def _grant_queries(user: str, grants: Grants, present: Grants, scopes: set[str]) -> Iterator[str]:
    for scope in sorted({*grants, *present} & scopes):
        own, theirs = grants.get(scope, {}), present.get(scope, {})
        if own != theirs:  # `grant` merges, and None removes a permission
            yield grant_query(_term(scope), user, {name: own.get(name) for name in {*own, *theirs}})


def _term(scope: str) -> str:
    database, _, table = scope.partition(".")
    return "r" + (f".db({_quote(database)})" if database else "") + (f".table({_quote(table)})" if table else "")


def _quote(name: str) -> str:
    return json.dumps(name, ensure_ascii=False)
