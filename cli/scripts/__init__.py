"""Runs the Python text of `rewinddb query` and `rewinddb shell`. docs/shell.md states the rules.

`parser` compiles a text whole, and `runner` executes it. Meanwhile `driver_hooks` refuses operations that Python cannot
apply to a term, and reports each write to `write_tracker`.
"""
