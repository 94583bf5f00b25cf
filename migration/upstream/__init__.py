"""A RethinkDB cluster behind the driver port: its clients' connections are passed on to it, frame by frame, until this
server takes its place (`front`).

driver ─► listener ─► connection ─► one server of the cluster     (login, queries, cursors, changefeeds)
                          └──────► a session of this server      (queries on its own system tables, `at`)
"""
