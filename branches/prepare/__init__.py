"""Prepares a branch's rows before clients can connect: masks values and drops what is not needed.

    job             the worker job that runs all statements
    statements      parses the statements and finds those that can share a table scan
    table_changes   applies these to chunks of rows
    masking         rewrites a table's files
    offline_reql    runs any other statement directly on the storage engine
    audit           collects the results of nested writes

Invariant: no file of the branch contains a value that a statement has replaced. Changed data is rewritten, and the
files with the old rows are deleted.
"""
