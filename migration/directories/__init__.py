"""Reads the data directories of stopped RethinkDB servers. Each module imports only those below it.

    conversion, restore   the two uses: `serve` in such a directory, and `restore DIR...`
    conversion_record     notices that RethinkDB has run since a conversion
    inspection            reads whole tables to find every loss
    source, replicas      the databases, tables and users of one or more directories; the current copy of each range
    server_directory      one directory: its metadata and table files
    hash_shard            one of the eight B-trees of a table file, and what can be rescued from a damaged one
    records, trees        the records of the metadata; B-trees and blobs
    block_file            one file as blocks, as of its last commit
    findings              how damage and loss are reported
    tree_keys             the encoding of primary keys in the B-trees

Invariant: the files are opened read-only, and are untrusted. Time and memory are bounded by their size.
"""
