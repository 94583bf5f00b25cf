"""RewindDB's tests. A regular package, so that a `tests` package of some dependency cannot shadow it."""
