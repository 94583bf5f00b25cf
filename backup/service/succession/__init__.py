"""Keeps one cluster of a family writable: the fence, `demote` and `promote`, and the search for rivals.

    claims in the vault ──► fence ──► closes the commit gate ──► the document `succession` (`model/succession`)
    `demote`, `promote` ──► role_changes ──► vault_jobs ──► claims in the vault

Invariant: only a claim fences a cluster, and only an operator's promotion writes one.
"""
