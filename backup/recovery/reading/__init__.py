"""Reads the past: base states, the log, and the plan that leads from one through the other to a recovery target."""
