"""The frozen state that nodes compare."""

from hashlib import sha256
from zlib import crc32

import pytest

from leto.kv import KeyValueMachine
from leto.kv.storage.frozen_state import PART_COUNT
from leto.kv.storage.keyspace import BUCKET_COUNT
from leto.steps import ELEMENTS_PER_STEP, run_steps

MIB = 1 << 20
PART_OF_K = crc32(b"k") % BUCKET_COUNT // (BUCKET_COUNT // PART_COUNT)


def frozen_after(*requests):
    machine = KeyValueMachine()
    for request in requests:
        machine.apply(request, 1_000)
    return machine.freeze()


def test_the_digest_of_many_sessions_takes_a_few_steps():
    machine = KeyValueMachine()
    machine.apply((b"SET", b"a", b"1"), 1)
    for _ in range(3 * ELEMENTS_PER_STEP):
        machine.session_table().register()

    assert 3 <= len(list(machine.freeze().digests())) <= 10


def test_the_expiry_time_zero_differs_from_none():
    expiring, lasting = machines = KeyValueMachine(), KeyValueMachine()
    for machine in machines:
        machine.apply((b"DATABASE", b"0", b"LEVEL", b"%d" % machine.newest_level), 1_000)
        machine.apply((b"HOLDEXPIRY", b"10000"), 1_000)
        machine.apply((b"SET", b"k", b"v", b"PX", b"5000"), 1_000)

    lasting.apply((b"PERSIST", b"k"), 1_000)
    expiring.apply((b"PEXPIREAT", b"k", b"0"), 1_000)

    assert run_steps(lasting.freeze().digests()) != run_steps(expiring.freeze().digests())


@pytest.mark.parametrize(
    "command, size_bytes, count",
    [
        (b"SET", 8 * MIB, 1),
        (b"RPUSH", 8 * MIB, 1),
        (b"RPUSH", MIB // 4, 32),
        (b"RPUSH", 8_192, 1_024),
    ],
)
def test_a_step_hashes_about_a_megabyte(command, size_bytes, count):
    frozen = frozen_after((command, b"k", *[bytes(size_bytes)] * count))

    assert 7 <= len(list(frozen.digests())) <= 9
    assert 7 <= len(list(frozen.key_digests(PART_OF_K))) <= 9


def test_short_elements_are_hashed_in_batches():
    # Together they have several times the bytes of a batch, but fewer than those of a step.
    frozen = frozen_after((b"RPUSH", b"k", *[b"job" * 10] * (20 * ELEMENTS_PER_STEP)))

    assert [] == list(frozen.digests())


def test_the_digests_are_those_of_earlier_releases():
    strings = [b"x" * size for size in (0, 3, 65_535, 65_536, 7, 2 * MIB + 1, *range(250))]
    frozen = frozen_after(
        (b"RPUSH", b"k", *strings),
        (b"HSET", b"hash", *strings),
        *[(b"SET", b"%d" % len(string), string, b"EX", b"9") for string in strings],
    )

    digests = run_steps(frozen.digests())[: 8 * PART_COUNT]  # without the command level

    assert "4bc6e68a9bbbe697" == sha256(digests).hexdigest()[:16]  # from Leto 0.9.0
    assert "453aa3108261f6f4" == run_steps(frozen.key_digests(PART_OF_K))[0][2].hex()
