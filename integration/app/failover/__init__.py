"""Seeded failovers of real clusters that share a vault, checked against a model of their rows.

A run ages a cluster of three members, and then mixes switchovers, failovers, competing promotions, rehearsals, leader
changes and vault outages. Promotions and demotions are killed at each of their steps. After every event it checks:

1. Only a promotion fences a cluster: the current one is writable after everything else.
2. Of two standbys that start from the same claim, at most one becomes writable.
3. A server that can read a fencing claim accepts no write.
4. A lossless promotion has every acknowledged write.
5. One command makes a surviving cluster the only writable one.
6. The vault's URL restores the rows of the current cluster.

`integration/app/test_failover_drills.py` runs it.
"""
