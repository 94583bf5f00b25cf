"""A query before it runs: parsing, term declarations, shapes, and its text as drivers print it. Nothing here reads
data.
"""
