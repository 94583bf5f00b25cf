"""Compares a server with RethinkDB 2.4.4 through the official driver: python -m integration.reql.conformance --help.

`queries/` holds this project's queries (see `corpus.py`), and `recorded_answers/` what RethinkDB answered. An answer
must match in its value and JSON types, in being a value or a stream, and in a changefeed's notes. An error must match
in class, message and backtrace. RethinkDB's own polyglot suite is read from a checkout of RethinkDB.

Every case must pass, except those in `exceptions.yaml`.
"""
