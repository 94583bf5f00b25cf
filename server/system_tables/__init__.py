"""The system tables of the `rethinkdb` database, used by drivers, tools and monitors.

    table, writing        the definition of a system table, and its read and write paths
    gathering             the tables whose rows each member holds for itself
    collection            all system tables of a server
    server_info           what the tables show about servers
    fields, row_parser    validation of written rows: with RethinkDB's messages, and for RewindDB's own tables
    db_config, table_config, table_status, servers, users, permissions    the individual tables

Names, IDs, row shapes and messages are RethinkDB's. RewindDB's additional tables are unlisted but accessible by name.
"""

from rewinddb.model.documents import Row
from rewinddb.server.system_tables.collection import SystemTables
from rewinddb.server.system_tables.server_info import ServerInfo
from rewinddb.server.system_tables.table import RowChange, SystemTable

__all__ = ["Row", "RowChange", "ServerInfo", "SystemTable", "SystemTables"]
