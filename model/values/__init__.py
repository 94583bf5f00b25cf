"""ReQL values: their types, order, keys, JSON text and pseudo-types."""
