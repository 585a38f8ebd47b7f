"""Simulated Redis applications, each of which checks the guarantees that it relies on.

`registry` creates them. `command_fuzzer` sends random commands from `grammar`. `acl_rules` and
`acl_revocation` check access control, `blocking_workers` and `consumers` job queues, `expiry` TTLs,
and `list_append` transactions. `transcript_replay` compares replies with the recorded `transcripts`
of redis-server. `world` is their interface to the run.
"""
