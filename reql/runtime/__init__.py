"""The values that terms exchange, and the generated code that applies a function to a chunk of rows."""
