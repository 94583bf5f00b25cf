"""A differential fuzzer: sends the same random queries to RethinkDB and RewindDB, and compares the responses.

    rethinkdb --driver-port 38015 --directory rethinkdb_data
    python -m integration.reql.beside_rethinkdb --rethinkdb 38015 --rewinddb 28015 --queries 10000 --seed 1

It creates a database `beside` on both servers, and with `--writer` also `one_state`, and leaves them there.
"""
