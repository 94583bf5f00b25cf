"""Lazy sequences of rows: their sources, the operations that are applied to them, and their division into batches."""
