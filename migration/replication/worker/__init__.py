"""The worker process that reads the source cluster through the ordinary driver protocol.

The worker only reports what the source returns; the server alone writes the log. `merge` and `comparison` are pure
state machines that run in the server.
"""
