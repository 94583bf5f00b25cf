"""Clusters: membership, consistency and durability under faults."""
