"""Upgrades the data directory of an earlier release.

Old forms that need no rewriting are recognized where they are read, as in `storage/sindex.py`,
`storage/rocks_options.py` and `branches/provenance.py`.

runner        runs the numbered migrations at startup, and records how many a directory has had
migrations    the migrations, which docs/development/formats.md lists
old_files     rewrites old storage files while the server runs, because that can take hours
"""
