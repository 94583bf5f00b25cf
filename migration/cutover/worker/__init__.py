"""The operations that a cutover and a rollback perform on the source cluster.

    connections  a pool of connections            identity    refuses connections to another cluster
    fence        write hooks that refuse writes   inventory   schema, users and row counts, for the comparison
    survey       direct clients, and the version  questions   runs these for the server, in a child process
    write_back   the reverse replication process  replay, replay_users, layouts   its schema and user changes

The log records a fence before it is set, so that any later leader can remove it.
"""
