"""Vaults (backup repositories): their format, writer lease, log archiving, restore planning and retention."""
