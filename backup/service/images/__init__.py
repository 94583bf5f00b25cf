"""Takes base backups (images) in a cluster, preferably on a follower.

    backup_runner     runs the jobs of the table `backups`
    delegation        ranks the members
    image_servers     the leader's interface to the server that takes a backup
    remote_requests   the follower's side
    messages          the protocol between the two
    local_capture     takes a checkpoint and runs a worker per vault

A backup counts as successful only if the leader has received its result.
"""
