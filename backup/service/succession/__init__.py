"""Keeps two clusters from accepting an application's writes after one has replaced the other.

A promotion writes a claim into the vault. A cluster that reads a newer claim than its own is *fenced*: it becomes
read-only. `model/succession` defines the terms, and `backup/vaults/DESIGN.md` gives an example.

    claims in the vault ──► fence ──► closes the commit gate ──► the document `succession` (`model/succession`)
    `demote`, `promote` ──► role_changes ──► vault_jobs ──► claims in the vault

Invariant: only a claim fences a cluster, and only an operator's promotion writes one.
"""
