"""Cluster membership: founding a cluster, joining it, changing its members, and messages between them.

    service, cluster                            the components of a member, and its periodic work
    members, members_tables, member_queries     member documents and the system table that changes them
    invitations, join, join_protocol            joining with a token
    discovery*, sealed_exchange, initial_log    finding or founding a cluster with `cluster.peers`
    peer_monitors                               mismatches between `cluster.peers` and the members
    data_loss_guard, quorum_recovery            guards against founding by mistake; recovery after quorum loss
    new_log                                     the log of a cluster that starts from copied data
    listener, links, network, startup_ports     the cluster port and connections to the other members
    member_status, shared_status                status reports
    progress, link_delays, elections            what a member measures for its report
    health, leadership_transfer                 the judgement of those reports, and stepping down
    snapshots, snapshot_files                   Raft snapshots
    cluster_evaluator                           whether a query may run on this member
    servers                                     the members as RethinkDB's system tables show them

Invariant: the replicated documents alone decide who is a member. The Raft configuration is reconciled with them.
"""
