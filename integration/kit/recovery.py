"""Checks that a vault which a server reports as healthy restores what a driver reads from that server.

An encrypted vault must also yield no row without its key. The check only reads from the server and the vault.
`recovery_plugin` runs it after every test.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections import ChainMap
from contextlib import suppress
from pathlib import Path
from unittest import mock

from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess
from rewinddb.backup.vaults.format.key_filters import FILTERS
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.backup.vaults.format.vault_contents import IMAGES, LOG
from rewinddb.backup.vaults.planning.successors import base_url, nested_locations
from rewinddb.model.errors import UnfitArchive

RESTORE = (sys.executable, "-m", "rewinddb", "restore", "--to", "latest")
RAW = {"time_format": "raw", "binary_format": "raw"}
LOCATION = re.compile(r"(?P<base>.*?)(?:/clusters/(?P<cluster>\w+)(?P<predecessor>-after-\w+)?)?")
REPORTED_DIFFERENCES = 10


def read_state(conn):
    """Returns all rows, indexes, constraints, users and grants, each under a key that names it."""
    state = {("database", name): True for name in r.db_list().run(conn)}
    state |= {("user", row["id"]): row for row in SYSTEM.table("users").run(conn)}
    state |= {("grant", *row["id"]): row for row in SYSTEM.table("permissions").run(conn)}
    # A restored cluster has other servers, and its row expiry is paused.
    for config in list(SYSTEM.table("table_config").run(conn, **RAW)):
        name, table = f"{config['db']}.{config['name']}", r.db(config["db"]).table(config["name"])
        expiry = config.get("expiry") and config["expiry"] | {"paused": None}
        state["table", name] = config | {"shards": len(config["shards"]), "expiry": expiry}
        for index in table.index_wait().run(conn, **RAW):
            entries = (
                None if index["geo"] else table.between(r.minval, r.maxval, index=index["index"]).count().run(conn)
            )
            state["index", name, index["index"]] = index, entries
        for row in table.run(conn, **RAW):
            state["row", name, json.dumps(row[config["primary_key"]])] = json.dumps(row, sort_keys=True)
    return state


def replicated_part(state):
    """A proxy's drivers read its source. A replica has other IDs, no passwords, and grants with the same effect.

    For a minute, it keeps dropped databases without their tables, and deleted users.
    Indexes and write hooks are compared by their `query`, because RethinkDB's `function` also has backtrace IDs.
    """
    part = {key: value for key, value in state.items() if key[0] == "row"}
    part |= {key: (value[0] | {"function": None}, value[1]) for key, value in state.items() if key[0] == "index"}
    users, tables, grants = (
        [one for key, one in state.items() if key[0] == kind] for kind in ("user", "table", "grant")
    )
    granted = {(one["user"], one.get("database"), one.get("table")): one["permissions"] for one in grants}
    for table in tables:
        db, name = table["db"], table["name"]
        hook = table["write_hook"] and table["write_hook"]["query"]
        part["table", db, name] = table | {"id": None, "shards": None, "write_hook": hook}
        for user in (one["id"] for one in users):
            effective = ChainMap(*(granted.get((user, *scope), {}) for scope in ((db, name), (db, None), (None, None))))
            part |= {("grant", user, db, name, one): True for one in ("read", "write", "config") if effective.get(one)}
    return part


def healthy_vaults(conn):
    """The vaults that archive and have a base backup, and that no critical issue of the backups concerns."""
    vaults = list(SYSTEM.table("vaults").filter({"state": "ok", "pause": False}).run(conn))
    for issue in _locally(SYSTEM.table("current_issues").coerce_to("array")).run(conn):
        is_about_backups = issue["type"].startswith(("backup_", "cluster_"))
        if (is_about_backups and issue["critical"]) or issue["type"] == "backup_too_old":
            vaults = [vault for vault in vaults if issue["info"].get("vault") not in (None, vault["name"])]
    return vaults


def _locally(query):
    """A proxy does not forward a query that names `vaults`."""
    return r.expr([SYSTEM.table("vaults").count(), query])[1]


def _is_forwarding(conn):
    servers = SYSTEM.table("server_config")["id"].coerce_to("array")
    return set(servers.run(conn)) != set(_locally(servers).run(conn))


def _deleted_grantees(conn):
    """The users that a proxy's source no longer has, and that still have permissions on its replicas."""
    grants = SYSTEM.table("permissions").filter(lambda row: row["database"] != "rethinkdb")
    return set(_locally(grants["user"].distinct()).run(conn)) - set(SYSTEM.table("users")["id"].run(conn))


def _has_replicated_functions(conn):
    """Whether a proxy has its source's indexes and write hooks, for which the manual allows half a minute."""
    for config in list(SYSTEM.table("table_config").run(conn)):
        table = r.db(config["db"]).table(config["name"])
        functions = r.expr([table.index_status()["query"].distinct(), table.get_write_hook()["query"].default(None)])
        if _locally(functions).run(conn) != functions.run(conn):
            return False
    return True


def _has_replicated_rows(conn):
    """Whether a proxy has its source's rows. A vault without lag has only those that have arrived."""

    def read(query):
        return sorted(json.dumps(row, sort_keys=True) for row in query.run(conn, array_limit=10**8, **RAW))

    tables = [r.db(one["db"]).table(one["name"]).coerce_to("array") for one in SYSTEM.table("table_config").run(conn)]
    return all(read(_locally(rows)) == read(rows) for rows in tables)


def check_recovery(server, conn, password=""):
    """Restores each healthy vault and compares it with the server. Returns how many it has checked."""
    if not healthy_vaults(conn):
        return 0
    compared = dict
    if _is_forwarding(conn):
        compared, tables = replicated_part, SYSTEM.table("table_config").pluck("db", "name").distinct()
        wait_until(lambda: _locally(tables).run(conn) == tables.run(conn), "the replication of the source's catalog")
        wait_until(lambda: not _deleted_grantees(conn), "the replication of the source's deleted users")
        wait_until(lambda: _has_replicated_functions(conn), "the replication of the source's indexes")
        wait_until(lambda: _has_replicated_rows(conn), "the replication of the source's rows")
        password = password if _locally(SYSTEM.table("users").get("admin")["password"]).run(conn) else ""

    def compare():
        served = read_state(conn)
        wait_until(lambda: all(vault["gap"] == 0 for vault in healthy_vaults(conn)), "the archiver")
        vaults, found = healthy_vaults(conn), []
        for vault in vaults:
            found += _differences(vault, compared(served), compared(_restored_state(server, vault, password)))
        if found and read_state(conn) != served:  # as by row expiry, or a job
            return None
        assert not found, "\n".join(["A healthy vault restores other data:", *found[:REPORTED_DIFFERENCES]])
        return [len(vaults)]

    return wait_until(compare, "a pause in the writes", tolerate=())[0]


def _differences(vault, expected, restored):
    for key in expected | restored:
        if (served := expected.get(key)) != (found := restored.get(key)):
            yield f"{key}: the server has {served!s:.500}, and the vault {vault['name']} restores {found!s:.500}"


def _recovery_url(vault):
    """The base URL. Only a declared copy has to name its cluster."""
    url = LOCATION.fullmatch(vault["url"])
    return f"{url['base']}/cluster={url['cluster']}" if url["cluster"] and not url["predecessor"] else url["base"]


def _access_flags(vault, variables, directory):
    options = dict(vault.get("options") or {})
    if vault.get("options_file"):
        options |= json.loads(Path(vault["options_file"]).read_text())
    options |= {option: variables[name] for option, name in (vault.get("environment") or {}).items()}
    (directory / "options.json").write_text(json.dumps(options))
    flags = {
        "--vault": _recovery_url(vault),
        "--vault-key": vault.get("key_file"),
        "--vault-passphrase-file": vault.get("passphrase_file"),
        "--vault-options": options and directory / "options.json",
    }
    return [f"{flag}={value}" for flag, value in flags.items() if value]


def _check_needs_key(vault, variables, options_file):
    """Tries to open every object that can hold rows or keys, in all locations, with the credentials alone."""
    exposed = []
    with mock.patch.dict(os.environ, variables or {}):
        base = Vault(base_url(vault["url"]), json.loads(options_file.read_text()))
        for location in (base, *map(base.at, nested_locations(base.url, base.at))):
            for name in (name for one in (IMAGES, LOG, FILTERS) for name, _ in location.names(one)):
                with suppress(UnfitArchive, NotInVault):  # it needs the key, or has just been deleted
                    exposed += [name] if location.get(name) else []
    assert not exposed, (
        f"The encrypted vault {vault['name']} is readable without its key: {exposed[:REPORTED_DIFFERENCES]}"
    )


def _restored_state(server, vault, password):
    variables = server.environment  # may have the store's address and credentials
    with tempfile.TemporaryDirectory(prefix="rewinddb-recovery-") as name:
        directory = Path(name)
        command = [*RESTORE, *_access_flags(vault, variables, directory), "--data-dir", directory / "data"]
        done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == 0, f"The healthy vault {vault['name']} does not restore:\n{done.stdout}{done.stderr}"
        if vault.get("key_file") or vault.get("passphrase_file"):
            _check_needs_key(vault, variables, directory / "options.json")
        with ServerProcess(directory / "data", "--no-http") as restored, restored.connect(password=password) as conn:
            return read_state(conn)
