"""What a server takes from the machine that it runs on.

    event_loop  loop_timers  periodic_tasks  loop_lag           the loop, its timers, and how late it is
    log_time                                                    the log's time, from the clocks of machine and members
    memory  heap                                                how much there is, and giving it back
    cpu_slice  cpu_wait  cpu_alarm  work_threads  subprocesses  processors, and who gets them when
    data_folder  log_output                                     its files
    ports  addresses  tls                                       its place in the network

One rule: nothing here knows what a server is for.
"""
