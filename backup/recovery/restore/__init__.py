"""Builds the rows and indexes of a past state, as a storage directory or as chunks for a running server."""
