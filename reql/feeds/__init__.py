"""Changefeeds: delivers applied changes to the queries that subscribe to them.

    hub        dispatches changes, wakes readers    channel  the shared change list and each feed's position
    row_feeds  range feeds and point feeds          limit    order_by.limit feeds
    cursor     response batches                     streams  the stream that `changes` returns
    resumable  feeds with `positions`               routing  which feeds a change concerns
    live       the feed of a live query             sharing  which feeds have the same output
    ranking    the steps of order_by.limit feeds
    cache_budget  limits what feeds cache for each other
    resume     replay of missed changes, from `table_log` and `old_rows`
    change_stream  the changes of a whole database, read from the log

Apart from sending it, the cost of a change grows neither with the number of identical feeds nor with the number of
feeds of other keys.
"""
