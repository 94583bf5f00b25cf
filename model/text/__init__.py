"""Text that people read and type: formatting, escaping, suggestions, numbers, paths and encodings."""
