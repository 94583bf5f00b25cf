"""The scripts and CSV files whose effects no release changes."""
