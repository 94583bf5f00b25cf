"""Reader processes, which serve read queries alongside the server so that reads can use every core.

    drivers ─► the server's port ─┬─► the server ── log ──► files ──┐
                                  │      │  ▲                       │ each reader applies them
                                  │      ▼  │ writes, system tables │
                                  └─► reader(s) ◄───────────────────┘

Invariant: a reader answers a query only if its state is known to be as recent as the server's, and forwards everything
else to the server. DESIGN.md explains how.
"""
