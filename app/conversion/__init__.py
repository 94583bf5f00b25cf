"""Starts a server in a data directory of RethinkDB. `migration/directories` does the conversion.

location   decides at each start which directory holds the data. An ordinary start imports nothing else from here
startup    serves the ports while a conversion runs
job        the child process that converts
"""
