"""The file formats of dumps, imports and exports: tar, JSON, CSV, compression and text encodings."""
