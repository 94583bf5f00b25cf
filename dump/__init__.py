"""RethinkDB-compatible tools: `dump`, `restore`, `export`, `import` and `index-rebuild`.

    commands                               the command line
    dump, exports, source                  reading from a server
    restore_archive, imports, loading      writing rows to a server
    schema, accounts, undoing              creating tables, indexes and users; cleanup after a failure
    layout, codec, tar_input, tar_output   the archive format
    row_text, csv_rows, text_input         parsing JSON and CSV files
    index_rebuild                          rebuilding outdated indexes
    older_servers                          compatibility with RethinkDB 2.3

Rows stay JSON text throughout, and an archive's content is validated before it reaches a server.
"""
