"""Cluster membership: founding a cluster, joining it, changing its members, and messages between them.

    cluster, cluster_wiring                     this server as a member, and its assembly
    members, members_tables, member_queries     member documents and the system tables that change them
    join, join_protocol, join_listener          joining with a token
    find_cluster, peer_search, first_members    discovery and founding with `cluster.peers`
    founding, recovery                          guards against founding by mistake; recovery after quorum loss
    links, ports                                connections to the other members
    member_status, shared_status, health        status reports
    snapshots, snapshot_files                   Raft snapshots
    leadership_transfer, slow_leader            moving leadership
    cluster_evaluator                           whether a query may run on this member
    servers                                     the members as RethinkDB's system tables show them

Invariant: the replicated documents alone decide who is a member. The Raft configuration is reconciled with them.
"""
