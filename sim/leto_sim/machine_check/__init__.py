"""Whether a state machine may be replicated: `trial`, `other_processes`, `classes` with commands, then `check`: all of it."""
