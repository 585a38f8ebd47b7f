"""The notes of a state machine on disk restore its sessions and idempotency keys exactly."""

import random

import pytest

from leto.machine import SnapshotUnreadable
from leto.raft.types import EntryId
from leto.server.program.notes import Notes, NotesHeader
from leto.sessions import idempotency_keys
from leto.sessions.table import SESSION_TTL_MS


def content_of(notes):
    table = notes.sessions.freeze()
    sessions = [(s.session_id, s.active_ms, s.waiting_from, s.results) for s in table.sessions]
    return notes.header, table.stamp_ms, table.registered, sessions, notes.idempotency_keys.freeze()


@pytest.mark.parametrize("seed", range(5))
def test_the_committed_rows_restore_the_state_and_do_not_pile_up(seed, monkeypatch):
    monkeypatch.setattr(idempotency_keys, "NAMES_MAX", 5)
    rng, notes, rows, now_ms = random.Random(seed), Notes(), {}, 0
    for index in range(1, 200):
        now_ms += rng.choice([0, 0, SESSION_TTL_MS // 10])
        notes.sessions.advance_time(now_ms)
        if rng.random() < 0.2:
            notes.on_session_used(notes.sessions.register())
        session_id = notes.sessions.freeze().registered - rng.randrange(3)
        notes.sessions.perform(
            session_id, index, index - 4, lambda: rng.randbytes(rng.randrange(3))
        )
        notes.on_session_used(session_id)
        notes.idempotency_keys.perform(
            f"é{rng.randrange(9)}", now_ms, lambda: rng.choice([None, b"", b"r"])
        )
        if rng.random() < 0.5:
            continue

        changed = rows | notes.take_changes(NotesHeader(cluster_id=7, applied=EntryId(1, index)))
        rows = {key: value for key, value in changed.items() if value is not None}
        restarted = Notes()
        restarted.load(rows)

        *_, sessions, keys = content_of(notes)
        assert (content_of(notes), 1 + len(sessions) + len(keys)) == (
            content_of(restarted),
            len(rows),
        )
        notes = rng.choice([notes, restarted])


def test_the_notes_of_a_newer_release_are_rejected():
    with pytest.raises(SnapshotUnreadable, match="newer Leto"):
        Notes().load({b"header": b"\xff"})


def test_rows_without_a_header_are_reported_as_another_programs():
    with pytest.raises(SnapshotUnreadable, match="not created by Leto"):
        Notes().load({})
