"""The services that all features use: replicated data, system tables, jobs, membership and monitoring."""

VERSION = "0.12.0"  # also the package's version: pyproject.toml reads it from here
