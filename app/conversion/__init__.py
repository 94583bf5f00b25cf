"""Starts a server in a data directory of RethinkDB. `migration/directories` does the conversion.

location   decides at each start where the data come from. An ordinary start imports nothing else from here
startup    serves the ports while a conversion runs
job        the child process that converts, or restores `bootstrap.vault` instead
"""
