"""The index of expiry times, compared with a sorted list of (time, key) pairs."""

from hypothesis import example, given
from hypothesis import strategies as st

from leto.kv.storage.cow_sorted_list import CowSortedList
from leto.kv.storage.expiry_index import ExpiryIndex
from leto.steps import run_steps

EARLIEST_MS, LATEST_MS = -(2**63), 2**63 - 1
# The narrow ranges give equal times, and times that differ in their sign or in one carry.
TIMES = st.integers(-2, 2) | st.integers(254, 257) | st.integers(EARLIEST_MS, LATEST_MS)
KEYS = st.sampled_from([b"", b"\0", b"\0\0", b"\xff"]) | st.binary(max_size=12)


@given(st.dictionaries(KEYS, TIMES), st.integers(0, 10), st.integers(0, 5), TIMES)
@example({b"b": LATEST_MS, b"a": LATEST_MS, b"\xff": EARLIEST_MS, b"": -1}, 2, 0, LATEST_MS)
def test_keys_expire_in_the_order_of_their_times_and_names(
    times_ms, restored_count, removed_count, unix_ms
):
    pairs = [(time_ms, key) for key, time_ms in times_ms.items()]
    index = ExpiryIndex(CowSortedList(chunk_length=2))
    index.paused_until_ms = EARLIEST_MS

    for pair in pairs[:restored_count]:
        index.append_key(*pair)
    run_steps(index.sort())
    for pair in pairs[restored_count:]:
        index.add_key(*pair)
    for pair in pairs[:removed_count]:
        index.remove_key(*pair, EARLIEST_MS - 1)

    expected = sorted(pairs[removed_count:])
    expired_keys = [key for time_ms, key in expected if time_ms <= unix_ms]
    assert [key for _, key in expected] == list(index.keys_expiring_by(LATEST_MS))
    assert expired_keys == list(index.keys_expiring_by(unix_ms))
    assert len(expired_keys) == index.count_expired_keys(unix_ms)
    if expected:
        assert expected[0] == (index.next_expiry_ms, index.first_key())
    else:
        assert index.next_expiry_ms is None
