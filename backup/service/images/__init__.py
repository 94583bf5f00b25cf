"""Takes base backups (images) in a cluster, preferably on a follower.

    image_work        runs the jobs of the table `backups`
    server_choice     ranks the members
    image_servers     the leader's view of the server that takes a backup
    remote_requests   the follower's side
    messages          the protocol between the two
    taker             takes a checkpoint and runs a child process per vault
    image_wiring      assembly into a server

A backup counts as successful only if the leader has received its result.
"""
