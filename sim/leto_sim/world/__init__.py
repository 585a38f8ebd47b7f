"""The building blocks of both simulation levels: `time`, `randomness`, `links`, `durable_log`."""
