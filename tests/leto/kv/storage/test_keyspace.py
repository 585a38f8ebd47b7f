import gc
import sys
from itertools import pairwise

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from leto.kv import KeyValueMachine
from leto.kv.storage import keyspace as module
from leto.kv.storage.keyspace import (
    BUCKET_COUNT,
    EXPIRY_OVERHEAD_BYTES,
    KEY_OVERHEAD_BYTES,
    Keyspace,
)
from leto.kv.storage.undo import UndoLog
from leto.kv.types.lists import List
from leto.steps import run_steps


@pytest.fixture
def keyspace():
    return Keyspace()


@pytest.fixture
def slow_sweep(monkeypatch):
    """Expired keys stay in memory: what is seen must not depend on the sweep."""
    monkeypatch.setattr(module, "_KEYS_PER_SWEEP", 0)


def expiring(keyspace, *keys, due_ms):
    for key in keys:
        keyspace.put(key, b"value")
        keyspace.expire_at(key, due_ms)


def test_a_renewal_keeps_no_further_copy_of_the_key(keyspace):
    expiring(keyspace, b"session", due_ms=100)
    copy = bytes(bytearray(b"session"))
    reference_count = sys.getrefcount(copy)

    keyspace.expire_at(copy, 200)

    assert reference_count == sys.getrefcount(copy)
    assert (200, 200) == (keyspace.expires_at_ms(copy), keyspace.next_expiry_ms)


def test_a_key_is_due_between_the_stamp_and_the_readers(keyspace):
    expiring(keyspace, b"k", due_ms=100)
    keyspace.put(b"stays", b"v")

    assert not keyspace.expires_by(b"k", 99)
    assert keyspace.expires_by(b"k", 100)
    assert not keyspace.expires_by(b"stays", 100)
    assert not keyspace.expires_by(b"none", 100)


@pytest.mark.usefixtures("slow_sweep")
def test_an_expired_key_is_not_due_again(keyspace):
    expiring(keyspace, b"k", due_ms=100)

    keyspace.advance_time(100)

    assert not keyspace.expires_by(b"k", 200)


@pytest.mark.usefixtures("slow_sweep")
def test_expired_keys_are_invisible_before_they_are_swept(keyspace):
    expiring(keyspace, b"a", b"b", due_ms=100)
    expiring(keyspace, b"c", due_ms=200)

    keyspace.advance_time(100)

    assert keyspace.get(b"a") is None
    assert b"value" == keyspace.get(b"c")
    assert [b"c"] == list(keyspace)
    assert [(b"c", b"value", 200)] == list(keyspace.freeze().entries())
    assert (1, 1) == (keyspace.key_count, keyspace.expiring_count)
    assert not keyspace.remove(b"a")
    assert not keyspace.persist(b"b")


def test_many_keys_expire_at_once_and_leave_memory_little_by_little(keyspace):
    expiring(keyspace, *[b"%d" % number for number in range(1_000)], due_ms=100)
    keyspace.put(b"stays", b"v")

    keyspace.advance_time(100)

    assert 1 == keyspace.key_count
    in_memory = keyspace.memory_bytes
    for _ in range(4):
        keyspace.advance_time(100)
        assert in_memory > (in_memory := keyspace.memory_bytes) or in_memory < 1_000
    assert len(b"stays") + len(b"v") + KEY_OVERHEAD_BYTES == keyspace.memory_bytes


def test_what_was_cleared_leaves_memory_little_by_little(keyspace):
    for number in range(1_000):
        keyspace.put(b"%d" % number, b"v")

    keyspace.clear()

    left = keyspace.unfreed_count
    while keyspace.unfreed_count:
        keyspace.advance_time(0)
        assert keyspace.unfreed_count < left
        left = keyspace.unfreed_count


@pytest.mark.parametrize("has_view", [False, True])
def test_cleared_expiry_times_leave_memory_little_by_little(keyspace, has_view):
    count = 20_000
    for number in range(count):
        keyspace.put(b"%d" % number, b"v")
        keyspace.expire_at(b"%d" % number, 1_000 + number)
    view = keyspace.view() if has_view else None
    gc.collect()  # the garbage of earlier tests must not count
    blocks = [sys.getallocatedblocks()]

    keyspace.clear()
    blocks.append(sys.getallocatedblocks())
    while keyspace.unfreed_count:
        keyspace.free_some()
        blocks.append(sys.getallocatedblocks())

    assert count > max(before - after for before, after in pairwise(blocks))
    if view is None:
        assert 3 * count < blocks[0] - blocks[-1]  # at least each key, its time, and their pair
    else:
        assert count == len(list(view.keys_expiring_by(1_000 + count)))


def test_memory_is_estimated_from_sizes_and_counts(keyspace):
    keyspace.put(b"key", b"old")
    keyspace.put(b"key", b"value")
    expiring(keyspace, b"e", due_ms=100)

    bytes_stored = len(b"key") + len(b"value") + len(b"e") + len(b"value")
    assert bytes_stored + 2 * KEY_OVERHEAD_BYTES + EXPIRY_OVERHEAD_BYTES == keyspace.memory_bytes


class AgainstAPlainModel(RuleBasedStateMachine):
    """Any order of changes, time and views, against a dict and the plain rules."""

    keys = st.sampled_from([b"%d" % number for number in range(12)])
    values = st.binary(max_size=3)
    times = st.integers(min_value=0, max_value=60)

    swept_keys = 1

    def __init__(self):
        super().__init__()
        self.patch = pytest.MonkeyPatch()
        self.patch.setattr(module, "BUCKET_COUNT", 4)  # so that keys meet in one
        self.patch.setattr(module, "_BUCKET_MASK", 3)
        self.patch.setattr(module, "_KEYS_PER_SWEEP", self.swept_keys)
        self.keyspace = Keyspace()
        self.model = {}
        self.stamp_ms = self.expiry_paused_until_ms = 0
        self.views = []
        self.cursor = 0
        self.listed = []  # by the scan under way
        self.lasting = set()  # since it began

    def teardown(self):
        self.patch.undo()

    @rule(key=keys, value=values)
    def put(self, key, value):
        self.keyspace.put(key, value)
        self.model[key] = value, None

    @rule(key=keys, value=values)
    def replace(self, key, value):
        self.keyspace.replace(key, value)
        self.model[key] = value, self.model.get(key, (b"", None))[1]

    @rule(key=keys)
    def remove(self, key):
        assert (self.model.pop(key, None) is not None) == self.keyspace.remove(key)

    @rule(key=keys, due_ms=times)
    def expire_at(self, key, due_ms):
        if key in self.model:
            self.keyspace.expire_at(key, due_ms)
            self.model[key] = self.model[key][0], due_ms
            self.expire()

    @rule(key=keys)
    def persist(self, key):
        value, due_ms = self.model.get(key, (b"", None))
        assert (due_ms is not None) == self.keyspace.persist(key)
        if key in self.model:
            self.model[key] = value, None

    @rule(by_ms=st.integers(min_value=-5, max_value=20))
    def advance_time(self, by_ms):
        self.keyspace.advance_time(self.stamp_ms + by_ms)
        self.stamp_ms = max(self.stamp_ms, self.stamp_ms + by_ms)
        self.expire()

    @rule(until_ms=st.integers(min_value=0, max_value=80))
    def pause_expiry(self, until_ms):
        run_steps(self.keyspace.pause_expiry(until_ms))
        self.expiry_paused_until_ms = until_ms
        self.expire()

    @rule()
    def clear(self):
        self.keyspace.clear()
        self.model.clear()

    @rule(count=st.integers(min_value=1, max_value=4))
    def scan(self, count):
        if self.cursor == 0:
            self.listed, self.lasting = [], set(self.model)
        self.cursor, found = self.keyspace.scan(self.cursor, count)
        self.listed += found

        assert self.model.keys() >= set(found)
        assert self.cursor == 0 or len(found) >= count
        assert len(self.listed) == len(set(self.listed))
        assert self.cursor != 0 or set(self.listed) >= self.lasting

    @rule()
    def freeze(self):
        frozen = self.keyspace.freeze()
        self.views.append((frozen, list(frozen.entries())))

    @precondition(lambda self: self.views)
    @rule()
    def release(self):
        self.views.pop()[0].release()

    def expire(self):
        for key, (_, due_ms) in list(self.model.items()):
            if due_ms is not None and max(due_ms, self.expiry_paused_until_ms) <= self.stamp_ms:
                del self.model[key]

    @invariant()
    def agrees_with_the_model(self):
        entries = {key: (value, due_ms) for key, value, due_ms in self.keyspace.freeze().entries()}
        due_times = [
            max(due_ms, self.expiry_paused_until_ms)
            for _, due_ms in self.model.values()
            if due_ms is not None
        ]
        assert self.model == entries
        assert list(entries) == list(self.keyspace)
        assert len(self.model) == self.keyspace.key_count
        assert len(due_times) == self.keyspace.expiring_count
        assert min(due_times, default=None) == self.keyspace.next_expiry_ms
        assert all(value == self.keyspace.get(key) for key, (value, _) in self.model.items())

    @invariant()
    def what_lasts_was_there_all_the_while(self):
        self.lasting &= self.model.keys()

    @invariant()
    def views_do_not_change(self):
        assert all(entries == list(frozen.entries()) for frozen, entries in self.views)


class AgainstAPlainModelUnswept(AgainstAPlainModel):
    """The same while nothing that has expired ever leaves memory by itself."""

    swept_keys = 0


TestAgainstAPlainModel = AgainstAPlainModel.TestCase
TestAgainstAPlainModelUnswept = AgainstAPlainModelUnswept.TestCase
TestAgainstAPlainModel.settings = TestAgainstAPlainModelUnswept.settings = settings(
    max_examples=40, stateful_step_count=40
)


def test_a_collection_is_copied_only_once_for_the_same_undo_log():
    machine = KeyValueMachine()
    machine.apply((b"RPUSH", b"list", b"a"), 1)
    keyspace = machine.keyspace(0)
    keyspace.undo = UndoLog()

    assert keyspace.get_for_update(b"list", List) is keyspace.get_for_update(b"list", List)


def test_a_random_key_of_many_is_found_without_looking_at_all():
    keyspace, seen = Keyspace(), []
    for number in range(BUCKET_COUNT // 8):
        keyspace.put(b"%d" % number, b"v")
    keyspace.key_filter = lambda key: seen.append(key) is None

    assert keyspace.sample_key(keyspace.next_prng()) in seen
    assert len(seen) < keyspace.key_count // 2


@pytest.mark.parametrize("count", [1, 40, 5_000])
@pytest.mark.parametrize("cursor", [0, 63, 9_000, BUCKET_COUNT - 1, BUCKET_COUNT, 2**64 - 1])
def test_a_scan_in_steps_finds_what_a_scan_finds(keyspace, monkeypatch, cursor, count):
    monkeypatch.setattr(module, "_SCANNED_PER_STEP", 100)  # so steps end inside of rows
    for number in range(300):  # so some rows are empty
        keyspace.put(b"%d" % number, b"value")

    assert keyspace.scan(cursor, count) == run_steps(keyspace.scan_in_steps(cursor, count))
