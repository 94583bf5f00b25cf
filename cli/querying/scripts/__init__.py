"""Runs the Python text of `rewinddb query` and `rewinddb shell`. docs/shell.md states the rules.

`parser` judges how each statement is written, and adds calls of the hooks in `runner`, which apply the rules to the
values. Meanwhile `driver_hooks` refuses operations that Python cannot apply to a term, and checks the writes.
"""
