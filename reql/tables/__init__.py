"""Reads and writes stored tables on behalf of terms: scans, index lookups, row writes and their isolation."""
