"""Raft consensus: the core state machine, its log storage, and the transport between servers."""
