"""Searches over many runs: campaigns of seeds, shrinking of failures, and mutation testing."""
