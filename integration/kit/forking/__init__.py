"""Starts test servers, their workers and commands by forking a template: a process that has imported their code.

Most of a short test's CPU time would otherwise go to imports. `subprocess.Popen` does the forking, so a test uses a
forked server like any other. It is a real child of the test, with the same exit codes, signals, standard streams,
environment, working directory and resource limits, and its workers are its children.

    pytest ─┬─ template              one for each set of patches, in two copies
            └─ server ─┬─ template   forked before the server starts
                       ├─ workers, and the fork servers of jobs and branches
                       └─ readers    always new interpreters

A fork differs from a new interpreter in these ways:

- It has imported more modules. Tests of startup, memory and file descriptors therefore need real starts, and
  `integration/suites.py` lists them. `pytest --real-starts` turns all forking off.
- It has the hash seed of its template. Consecutive servers come from different copies, so the members of a cluster
  differ in their seeds, as does a server from its next start.
- It starts sooner. Tests of faults would then see fewer elections, so their restarts get a seeded delay.
- A server has one idle child more, and a socket to it.

A command that a fork cannot imitate is started normally: one with `preexec_fn`, a slow disk, a wrapper other than
`env` or `nsenter`, or a patch that is not in `FORKABLE_PATCHES`. So is every command outside Linux.
"""
