"""The past of a running server: queries on it, undo, restores in place and erasure. See DESIGN.md."""
