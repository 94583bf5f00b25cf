"""The objects of a vault: their names, encoding and encryption, and how they are opened, listed, read and written."""
