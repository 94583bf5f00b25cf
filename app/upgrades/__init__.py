"""Upgrades the data directory of an earlier release, so that no other package has to know its forms.

runner        runs the numbered migrations at startup, and records how many a directory has had
migrations    the migrations, which docs/formats.md lists
old_files     rewrites old storage files while the server runs, because that can take hours
"""
