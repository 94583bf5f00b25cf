"""A proxy for a RethinkDB cluster on the driver port, which can switch its clients to this server and back.

driver ─► RelayedConnection ─► an upstream server   (login, queries, cursors, changefeeds)
                  └──────────► a local session      (RewindDB's system tables, `at`; everything after a cutover)
"""
