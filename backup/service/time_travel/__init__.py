"""Time-travel queries in the running server: the run option `at`.

    r.table("orders").run(conn, at="-10m")

    moments                the cache of open recovery targets ("moments")
    rows                   a target's rows, with each table rebuilt on first read
    moment_jobs, indexes   the child process jobs that rebuild tables and their indexes
    moment_wiring          assembly into a server

An open target costs only its catalog until a query reads one of its tables. It is closed when idle.
"""
