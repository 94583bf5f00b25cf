"""Starts test servers and their workers by forking a template: a process that has already imported their code.

Most of a short test's CPU time would otherwise go to imports. `subprocess.Popen` does the forking, so a test uses a
forked server like any other. It is a real child of the test, with the same exit codes, signals, standard streams,
environment, working directory and resource limits, and its workers are its children.

    pytest ─┬─ template              one for each set of patches, in two copies
            └─ server ─┬─ template   forked before the server starts
                       ├─ workers, and the fork servers of jobs and branches
                       └─ readers    always new interpreters

`restore --to latest` is forked too, since every recovery check runs it.

A fork differs from a new interpreter in these ways:

- It has imported more modules. Tests of startup, memory and file descriptors therefore need real starts, and
  `integration/suites.py` lists them. `pytest --real-starts` turns all forking off.
- It has the hash seed of its template. Consecutive servers come from different copies, so the members of a cluster
  differ in their seeds, as does a server from its next start.
- A server has one idle child more, and a socket to it.

A command that a fork cannot imitate is started normally: one with `preexec_fn`, LD_PRELOAD, a wrapper other than
`env`, or a patch that is not in `FORKABLE_PATCHES`. So is every command on systems other than Linux.
"""
