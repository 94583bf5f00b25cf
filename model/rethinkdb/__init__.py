"""RethinkDB's own formats: serialization, JSON and number text, and printed queries."""
