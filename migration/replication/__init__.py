"""Following another server: its tables are here as a live copy that can only be read.

    service     starts and stops following, says how it goes        sources     the system table
    follower    what the child tells becomes entries of the log     local_copy  rows here, written in order
    progress    rates, and the time that is left                alarms      for `current_issues` of all members
    figures     for Prometheus
    schema      databases, tables, indexes and write hooks      ownership   who owns the data: a document in the log

One rule: the leader alone follows; a table is in step only if it was compared since its newest feed was opened.
"""
