"""Undo: jobs of the table `undos`.

    request          validates a request and its user's permissions
    undo_work        runs one undo, from the first source that has the log
    writing          merges and writes the rows
    later_writes     tracks what others write meanwhile
    into             the table that gets the rows instead
    outcome          counts, and examples of conflicts
    conflict_files   all conflicts

No other query's write is lost and no write is reverted twice, wherever an undo is interrupted.
"""
