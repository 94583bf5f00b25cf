"""One server's disks, clocks, reader processes and monitoring."""
