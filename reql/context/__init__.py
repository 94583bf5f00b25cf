"""What a running query can reach: its `Env`, the interfaces to the server, its permissions and its statistics."""
