"""Decides how long a vault's objects are kept, and copies them to other vaults."""
