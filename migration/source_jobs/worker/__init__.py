"""The worker processes that restore, undo and delete rows at the source. They use the blocking driver."""
