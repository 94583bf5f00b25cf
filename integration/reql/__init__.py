"""Queries, constraints and changefeeds, and their comparison with RethinkDB."""
