"""From what the disk held to a node's first state (§3.8)."""

import attrs
import pytest

from leto.raft.entries import SnapshotMark
from leto.raft.errors import InvalidRestored
from leto.raft.leases import LEASE_MAX_US
from leto.raft.types import EntryId


@pytest.fixture
def mark(make):
    """A snapshot as of 5@2, behind which two trailing entries are kept."""
    return SnapshotMark(
        last_included=EntryId(2, 5),
        configuration=make.configuration(1, 2, 3),
        before_log=EntryId(1, 3),
    )


def test_configurations_come_from_the_log_behind_the_snapshot(make, mark):
    """One that lies before it, in a trailing entry, is older than the snapshot's own."""
    older = make.entry(4, 2, make.configuration(1))
    newer = make.entry(6, 2, make.configuration(1, 2, 3, 4))
    host = make.host(snapshot=mark, log=(older, make.entry(5, 2), newer))

    assert newer.payload == host.status.configuration
    assert (6, mark.configuration) == (
        host.status.configuration_index,
        host.status.committed_configuration,
    )


@pytest.mark.parametrize(
    "terms, after, disk, complaint",
    [
        ((1, 1), 1, {}, "the log has .* after"),
        ((2, 1), 0, {}, "the log has .* after"),
        ((2,), 3, {"before_log": EntryId(1, 3)}, "does not contain the entry 5@2 of its snapshot"),
        ((), 0, {"before_log": EntryId(2, 9)}, "does not contain"),
        (
            (),
            0,
            {"before_log": EntryId(2, 5)},
            "the log ends in term 2, but the stored current term is only 1",
        ),
    ],
    ids=["gap", "falling term", "short log", "snapshot before the log", "term"],
)
def test_what_cannot_have_been_on_a_disk_was_misread(make, mark, terms, after, disk, complaint):
    snapshot = attrs.evolve(mark, **disk) if disk else None

    with pytest.raises(InvalidRestored, match=complaint):
        make.host(snapshot=snapshot, log=make.entries(*terms, after=after), term=1)


def test_a_lease_beyond_what_voters_promise_was_misread(make, mark):
    longest = attrs.evolve(mark.configuration, lease_us=LEASE_MAX_US)
    too_long = attrs.evolve(mark.configuration, lease_us=LEASE_MAX_US + 1)

    host = make.host(
        snapshot=attrs.evolve(mark, configuration=longest), log=make.entries(1, 2, after=3)
    )

    assert LEASE_MAX_US == host.status.configuration.lease_us
    with pytest.raises(InvalidRestored, match="60000001"):
        make.host(log=(make.entry(1, 1, too_long),))
