"""Restores tables at a recovery target into another server, through the driver protocol.

    changes         compares the past tables with the target's, range by range; no I/O
    driver_side     reads a server's rows, now or at a recovery target
    moment_tables   lists the tables at a recovery target
    writing         plans and applies the changes

Only rows that differ are written, so repeating an interrupted run resumes it.
"""
