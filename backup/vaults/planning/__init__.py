"""Decides, without changing a vault, which cluster and recovery target a request means and what can be restored."""
