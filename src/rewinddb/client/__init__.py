"""The Python client: a transport for the official driver's queries, with pooling, failover and safe retries.

`query.run(client)` only calls `client._start`, so the driver's query builder stays as it is. Two shells move bytes, and
a core without I/O makes every decision:

blocking, asynchronous    the shells: `Client` and `AsyncClient`, with their sockets, pools and waits
link                      one connection: login, frames, and the detection of a silent member
feeds                     `watch`: an operation that resumes from its position
operations                one query from its first attempt to its result, with the rules for repeating it
requests, options         a query's text and run options; the types of those options
idempotency               the key of a write, and whether an earlier attempt may have been applied
session                   what a client's operations share: the current member, and what is known of the server
tables                    the type of a table's rows
values                    Python values to JSON and back
settings, errors          the URL and the environment; the exceptions
"""
