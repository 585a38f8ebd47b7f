"""The private copy that each program has of the user's modules and of process-wide settings."""
