"""Restores tables at a recovery target into another server, through the driver protocol.

Only rows that differ are written, so repeating an interrupted run resumes it.
"""
