"""The manual's examples and runbooks, run as written."""
