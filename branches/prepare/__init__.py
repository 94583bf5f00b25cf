"""Prepares the rows of a branch before anybody can connect to it: masks them, drops what is not needed.

    statements   what a file of ReQL asks for            table_changes   functions that change rows one by one
    masking      a table's rows written anew             direct          ReQL on rows that no server has open
    audit        the results of nested writes            job             all of it, in a child process

One rule: no file of the branch has a value that a statement has replaced. So what changes is written anew, and files
with the old rows are deleted.
"""
