"""The JSON Schemas of tables: which are accepted, and how a row violates one."""
