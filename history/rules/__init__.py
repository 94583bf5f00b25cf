"""What an undo makes of a row, or of the rows of an atomic query. No I/O."""
