"""Automatic repair of a node whose stored data is damaged or lost.

There are two remedies. A node whose memory is intact *rewrites* its files from memory, and keeps
its id. A node that has forgotten anything must never vote or acknowledge again under its id,
because it may have forgotten a vote. It is *replaced*: it rejoins as a new member with an empty
log. To Raft, the old id has only crashed.

Suggested reading order: `state` (what is under way, and the files that record it), `startup` (the
steps of a replacement), `replace_request` (how the leader is asked for it), `repairer` (damage that
a running node finds) and `file_check` (the daily check of all files).
"""
