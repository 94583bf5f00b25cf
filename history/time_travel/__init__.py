"""Time-travel queries in the running server: the run option `at`.

    r.table("orders").run(conn, at="-10m")

    service                 the entry point, which loads the rest on first use
    cache                   the open points in time
    rows                    the rows at one of them, in one engine, with each table prepared on first scan
    lookups                 single rows of tables that are not rebuilt
    layers                  a checkpoint under the versions since, which suffices for a scan
    rebuild_jobs            the worker jobs that read the catalog or single rows, and rebuild tables and their indexes
    history_log             the log before the WAL, for resumed feeds; `inherited_log` adds that of predecessors

An open point in time costs only its catalog until a query reads one of its tables. It is closed when idle.
"""
