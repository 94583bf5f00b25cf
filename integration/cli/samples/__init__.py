"""Sample scripts and CSV files, each with its intended effect."""
