"""Faults of disks, clocks, networks and processes, and servers with altered behavior."""
