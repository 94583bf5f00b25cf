"""The system tables of the `rethinkdb` database, used by drivers, tools and monitors.

    table       the table definition and its read path      writing    the write path
    table_list  the list of all system tables               site       a server's information about itself
    fields      validation of rows that users write         registry   state shared by all tables
    databases  configs  statuses  servers  accounts  grants  scratch    the individual tables

Names, IDs, row shapes and messages are RethinkDB's. RewindDB's additional tables are unlisted but accessible by name.
"""

from rewinddb.server.system_tables.collection import SystemTables
from rewinddb.server.system_tables.server_info import Row, ServerInfo
from rewinddb.server.system_tables.table import RowChange, SystemTable

__all__ = ["Row", "RowChange", "ServerInfo", "SystemTable", "SystemTables"]
