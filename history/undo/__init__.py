"""Undo: jobs of the table `undos`.

    request             the table `undos`, its documents, their validation and permissions
    undo_runner         runs one undo, from the first source that has the log
    writing             merges and writes the rows
    atomic              the same as one log entry, for atomic queries and on request
    concurrent_writes   tracks what other queries write meanwhile
    into_table          the table that receives the rows instead of the original
    totals              counts, and samples of conflicts
    written_values      the most frequent values, for a preview
    unselected          warns of similar writes outside the selection
    conflict_files      all conflicts

No other query's write is lost and no write is reverted twice, wherever an undo is interrupted.
"""
