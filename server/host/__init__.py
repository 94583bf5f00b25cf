"""The server's interface to the host: event loop, clocks, memory, CPU scheduling, files and network ports.

    event_loop  loop_timers  periodic_tasks  loop_lag           the event loop, its timers and its lag
    background_task                                             work that a tick starts but does not wait for
    log_time                                                    the log clock, from the local and members' clocks
    memory  heap                                                measuring and releasing memory
    cpu  work_threads                                           CPU scheduling and threads
    data_directory  rethinkdb_files  log_output                 data directories and log files
    ports  tls                                                  network endpoints

This package contains no database logic.
"""
