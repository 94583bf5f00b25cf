"""A load generator for RethinkDB's protocol, with the rows and workloads of the throughput benchmarks.

The official driver encodes the queries in advance. Small C programs send them and time the responses, at about 7 µs of
CPU time per query, so that the client is not what gets measured. They need `cc`, Linux 5.11 and glibc 2.35.
"""
