"""Tests of real server processes."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
DEADLINE_S = 300
"""The timeout for anything that must happen. It allows for busy machines; only a failing test waits it out."""
