"""The on-disk log, which serves as the Raft log, the write-ahead log (WAL) and the source for log archiving."""
