"""Returns the names of the listed system tables without a running server."""

from rewinddb.server.monitoring import NAMES as VITAL_TABLES
from rewinddb.server.system_tables import ServerInfo, SystemTables


def listed_system_tables() -> list[str]:
    """The tables of database `rethinkdb` that `table_list` shows."""
    return [*SystemTables(ServerInfo("", "", "", "", 0, (), 0.0, 0.0)).names(), *VITAL_TABLES]
