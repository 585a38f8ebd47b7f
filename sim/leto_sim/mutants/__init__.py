"""The simulator is tested by breaking what it simulates: `catalog`, then `runner`."""
