"""The walk over the key-value machine.

- `transcripts`: sessions that were recorded from redis-server.
- `cases`: single commands on well-known keys, with what redis-server did for them.
- `commands`: where the commands come from: the grammar, or a session recorded from redis-server.
- `reference`: the model that gives the expected replies, and the rules for any single command.
- `replay`: a quick replay of a recorded session, without a reference model.
- `case_replay`: the same for a case, which is also tried in scripts and amid snapshots.
- `protocol`: checks of the RESP parsers and encoders.
- `splitting`: a check of the keys that both halves of a split keep.
- `replicas`: a leader and a follower that apply a log, and exchange snapshots.
- `restrictions`: models of an ACL user, and of what a leader rejects when it is full.
- `stored_code`: a model of the script cache and the function libraries.
- `calls`: the ways to send commands: alone, in scripts, in transactions and in sessions.
- `walk`: the actions.
"""
