"""Data types shared by all packages. This package imports no other RewindDB package."""
