"""Runs a compiled query and builds its responses: the general path in a fiber, and the inline paths without one."""
