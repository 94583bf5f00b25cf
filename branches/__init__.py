"""Branches: writable copies of the whole database, each served by its own process next to this server.

    table, request   the system table `branches`, and validation of its rows
    service          creates, resets and drops branches
    builder          builds a branch's data directory; `prepare/` masks its rows, `initialization` detaches it
    record           a branch's stored record and directory layout
    provenance       where its data came from, and the start of its history
    diff/            compares it with its state at creation, or with another branch
    branch, process  a branch's port and its process, which is started on demand
    settings         the settings of that process
    disk             disk usage and its limit

Invariant: a branch shares only immutable files with its server. It has its own IDs, and no vaults, schedules or cluster
members.
"""
