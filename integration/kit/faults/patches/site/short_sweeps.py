"""An undo reads even a single row as a sweep, as it does the rows of a large query."""

CONSTANTS = {"rewinddb.backup.recovery.reading.sweeps": {"MIN_ROWS": 1}}
