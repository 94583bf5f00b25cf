"""Changefeeds: delivers applied changes to the queries that subscribe to them.

    hub          dispatches changes, wakes readers     chain    the shared change list and each feed's position
    changes      range feeds and point feeds           limit    order_by.limit feeds
    projections  sharing between identical feeds       streams  the stream that `changes` returns
    cursor       response batches                      resume   resuming from a position

Apart from sending it, the cost of a change does not grow with the number of identical feeds.
"""
