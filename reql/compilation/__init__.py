"""Compiles a term tree into closures. It knows terms only through the registry and their traits."""
