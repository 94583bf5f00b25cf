"""Undo, erasure, restores in a running server and queries on the past, on real servers."""
