"""Runs the `rewinddb` command as `python -m rewinddb`."""

from rewinddb.cli.main import main

if __name__ == "__main__":  # worker processes import this too
    main(prog_name="rewinddb")
