"""The building blocks of every simulation: time, randomness, links, logs, scenarios and results."""
