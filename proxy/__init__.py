"""The client-facing layer: wire protocol, sessions, the fibers that run queries, and the ReQL engine (reql/)."""
