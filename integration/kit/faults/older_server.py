"""A server that behaves like RethinkDB 2.3.6 wherever that matters for replication.

    python -m integration.kit.faults.older_server serve ...

It has no write hooks, no bitwise terms, only RethinkDB's system tables (readable only by `admin`), and the older
encoding of index functions.
"""

from typing import Any

from rewinddb.reql.context.env import Env

VERSION = "2.3.6"
UNKNOWN_TERMS = range(189, 197)  # SET_WRITE_HOOK, GET_WRITE_HOOK, and the bitwise ones
CLUSTER_VERSION, REQL_VERSION = 8, 6


def forget_terms() -> None:
    from rewinddb.model.errors import ReqlCompileError
    from rewinddb.reql.compilation.compiler import Compiler
    from rewinddb.reql.syntax.registry import TERMS

    def refuse(compiler: Compiler, number: int, path: Any) -> None:
        raise ReqlCompileError(f"Unrecognized TermType: {number}.", path)

    for number in UNKNOWN_TERMS:
        TERMS.pop(number, None)
    for spec in TERMS.values():
        if "ignore_write_hook" in spec.optargs:
            del spec.optargs["ignore_write_hook"]  # type: ignore[attr-defined]
    Compiler._reject_unknown = refuse  # type: ignore[method-assign]


def use_older_functions() -> None:
    from rewinddb.model.rethinkdb import function_blob

    function_blob._CLUSTER_2_4, function_blob._REQL_2_4 = CLUSTER_VERSION, REQL_VERSION


def keep_few_system_tables() -> None:
    from rewinddb.model.errors import ReqlPermissionError
    from rewinddb.server.system_tables import table_config
    from rewinddb.server.system_tables.collection import SystemTables
    from rewinddb.server.system_tables.table import SystemTableSource

    find, make_row = SystemTables.source, table_config._config_row

    def source(tables: SystemTables, env: Env, name: str, identifier_format: str) -> SystemTableSource | None:
        return find(tables, env, name, identifier_format) if name in tables.names() else None

    def require(table: SystemTableSource, env: Env, permission: str) -> None:
        if env.permissions is not None:
            raise ReqlPermissionError("Only administrators may access system tables.")

    def row(*arguments: Any) -> dict[str, Any]:
        return {name: value for name, value in make_row(*arguments).items() if name != "write_hook"}

    SystemTables.source = source  # type: ignore[method-assign]
    SystemTableSource.require = require  # type: ignore[method-assign]
    table_config._config_row = row
    table_config._check_write_hook = lambda row, table: None


if __name__ == "__main__":
    from rewinddb.app import daemon
    from rewinddb.cli.main import main
    from rewinddb.server.readers import driver_service

    install = daemon.install_reactor

    def install_reactor() -> Any:
        loop = install()
        driver_service.RETHINKDB_VERSION = VERSION
        forget_terms()
        use_older_functions()
        keep_few_system_tables()
        return loop

    daemon.install_reactor = install_reactor
    main()
