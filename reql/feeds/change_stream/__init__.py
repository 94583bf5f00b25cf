"""The change stream of a database: `r.db(name).changes()`.

    stream    the query's feed: opening, permissions, batches    events    turns the log and views into events
    tables    the tables at a position, and the position's text  entries   reads the log with bounded memory
    registry  wakes the open streams

Past and new events both come from the log. A stream therefore has no queue, and the write path does not know of it.
"""
