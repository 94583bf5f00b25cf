"""Lets a cluster manage the backups that it has inherited from the clusters it replaced (see `../DESIGN.md`).

predecessors   opens their locations, and guards each write there
stopped        checks that they no longer write
history_copy   copies their backups into another vault, together with the cluster's own
spreading      copies the cluster's claim into a vault that lacks it
"""
