"""The processes of RewindDB: assembly of all components, startup and shutdown.

    assembly, components/                       creates the components of a server and connects them
    daemon, lifecycle, daemonize, launch        startup, signals, shutdown and fatal errors
    conversion/                                 deciding where the data come from, and converting RethinkDB's
    check_settings                              `serve --check-config`
    cluster_startup, new_cluster/               finding, founding or recovering the cluster
    standby/                                    replaying a vault until a promotion
    initial_data, storage_files                 preparing the data directory
    worker, reader                              entry points of worker and reader processes
    parent_process                              the request and the end of a job of a starting server
    branch_server, branch_preload, inherited    the process that serves a branch
    point_in_time_server                        a read-only server of a past state
    server_process                              a server as a subprocess, for the demo and tests

Only the command line imports this package.
"""
