"""Runs the Python text of `rewinddb query` and `rewinddb shell`.

A statement that is written as a query runs, and any other write needs `.run()`. `parser` adds calls of the hooks in
`runner` to the text, and `driver_hooks` reports a write that was never sent, or whose failure was never read.
"""
