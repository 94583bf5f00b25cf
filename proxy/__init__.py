"""The client-facing layer: wire protocol, sessions, authentication, HTTP, and the fibers that run queries."""
