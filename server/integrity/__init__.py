"""Finds damaged storage, keeps it from spreading, and replaces it. See DESIGN.md."""
