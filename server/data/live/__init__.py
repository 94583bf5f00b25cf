"""Live queries: runs a read again when a write changes what it has read (docs/live-queries.md).

    registry   the open queries, their runs and results    query         one query, its limits and its memory
    run        one evaluation, in a fiber of its own       recording     the data that records what a run reads
    scheduler  when stale queries run                      dependencies  which queries a write concerns

Invariant: a query's result is that of one applied state. Either no later write has changed what it read, or the query
is stale and will run again.
"""
