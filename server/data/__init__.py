"""The data access layer for queries: reads, writes through the log, and snapshot views."""
