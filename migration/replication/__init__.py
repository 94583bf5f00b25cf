"""Live replication of a RethinkDB cluster into read-only local tables. See ../DESIGN.md."""
