"""Cutover from the cluster that is replicated, and rollback to it.

    service      runs the jobs, and completes what a lost leader left      cut_overs_table  the system table
    taking_over  the steps of a cutover     giving_back  of a rollback     steps            what both share
    differences  compares both sides        inventory    this side         checks           other preconditions
    accounts     users at a cutover         clients      holds the clients of all members
    write_back   reverse replication        stream       its state         cut_over_wiring  assembly

Only the log decides who owns the data (`following/ownership`).
"""
