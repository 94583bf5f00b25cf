"""The runner of `make test`, `make check` and `make test-all`, whose stages `tests/stages.py` lists.

A job is one test file in one stage, or one command. docs/testing.md has the rules by which the gate resumes.
"""
