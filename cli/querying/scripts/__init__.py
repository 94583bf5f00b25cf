"""Runs the Python text of `rewinddb query` and `rewinddb shell`, by the four rules of docs/script-rules.md.

The rules are frozen (docs/decisions/061-frozen-scripts-and-csv.md): a refusal may come earlier or get a better message,
and no other outcome changes.

`precheck` reports the refusals that the text proves. `parser` then adds calls of the hooks in `runner`, and
`driver_hooks` observes the terms while the script runs. They consult these modules:

- Whether a call runs the write that it returns: `roles` first, then `origins` with `value_flow`.
- What Python may do with a term: `conditions` and `source_texts`.
- Whether a failed write was read: `failures`.
"""
