"""What any process needs from the operating system and the interpreter. What only a server needs is in `server/host`.

    os_calls                            file syncs, atomic replacement, directory locks and clocks
    publishing, ownership               the files that commands create
    open_files, control_groups          resource limits
    keepalive                           TCP keepalive
    garbage_collector, fast_imports     when Python collects garbage
    late_imports                        features that are loaded on first use

This package contains no database logic.
"""
