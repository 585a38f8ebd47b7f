"""What both levels of simulation are built on: `time`, `randomness`, `durable_log`."""
