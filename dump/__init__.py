"""RethinkDB-compatible tools: `dump`, `restore`, `export`, `import` and `index-rebuild`.

    dump, exports, source, invalid_text                reading from a server
    restore_archive, imports, loader, write_order      writing rows to a server
    schema, accounts, denials, cleanup                 creating tables, indexes and users; cleanup after a failure
    archive_format, codec, tar_reader, tar_writer      the archive format
    table_files, file_types, text_decoder              finding, recognizing and decoding users' files
    json_splitter, wrapped_rows, csv_*, projection     parsing JSON and CSV, and selecting fields
    exact_values                                       refusing what an import would store with another meaning
    index_rebuild                                      rebuilding outdated indexes
    server_versions, stored_functions                  index and hook functions across server versions
    driver_client, progress                            connections and progress bars, also used by other packages

Rows stay JSON text throughout, and an archive's content is validated before it reaches a server.
"""
