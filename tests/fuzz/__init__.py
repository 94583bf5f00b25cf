"""Coverage-guided fuzzing of the project's parsers: `make explore IN=fuzz`."""
