"""The runner of `make test`, `make check` and `make test-all`, whose stages `tests/stages.py` lists.

A job is one test file in one stage, or one command. docs/development/testing.md has the rules by which the gate
resumes.

An edit of a test file or a page keeps the seed. It invalidates the jobs that import that file, or name it in a string,
also by a pattern. Any other edit, or another version of a package or program, invalidates all jobs.
"""
