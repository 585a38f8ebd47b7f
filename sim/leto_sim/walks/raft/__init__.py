"""The walk over Raft cores: `walk` takes the steps, and `ending` demands progress afterwards."""
