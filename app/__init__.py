"""The server process: assembly of all components, startup and shutdown.

    daemon, lifecycle, as_service                             startup, signals, shutdown, fatal errors
    assemble, applied_changes, web_wiring                     the components and their callbacks
    check_settings, from_settings, open_ports                 validating and converting settings
    cluster_entry                                             finding or founding the cluster
    initial_data, reset_password, stored_rows, disk_reserve   preparing the data directory
    branch_preloaded, branch_serving, inherited, past_server  servers for branches and for past states
    server_process                                            a server as a subprocess, for the demo and tests

Only the command line imports this package.
"""
