"""Seeded failovers of real clusters that share a vault, checked against a model of their rows.

A run mixes switchovers, failovers, competing promotions, rehearsals, leader changes, vault outages, staging servers
that write and erase, synced copies and expiry. It may have a second vault, and each cluster has its own clock.
Promotions and demotions are killed at each of their steps. After every event it checks:

1. Only a promotion fences a cluster: the current one is writable after everything else.
2. Of two standbys that start from the same claim, at most one becomes writable.
3. A server that can read a fencing claim accepts no write.
4. A lossless promotion has every acknowledged write.
5. One command makes a surviving cluster the only writable one.
6. Whenever `verify` and `drill` pass, a bootstrap from the vault's URL gives the current cluster's rows. They pass
   unless a copy competes for that URL.
7. Nothing that a copy or a rehearsal does changes production's backups, or the rows that they restore.

`file_drill` adds a second machine with the same settings file, an edited file, empty mount points that return, and a
lagging survivor. A recovery from the file then has every archived write, or `status` and `drill` have failed, or an
issue names the command that rescues the rest.

`integration/app/test_failover_drills.py` runs it.
"""
