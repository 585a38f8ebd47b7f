"""`leto recover` after any combination of lost, damaged and outdated nodes and archives.

Each shard acknowledges the keys 0 to 5, one after the other. What a node or an archive still has
follows from how the disaster was made, so the best single remedy is known without running it.
"""

import random
from pathlib import Path
from unittest import mock

import attrs
import pytest

from leto.resp import OK
from tests.support.cases import thorough_except
from tests.support.sites import Site

KEY_COUNT = 6


@attrs.frozen
class ShardDisaster:
    """The fates of three voters, and of the shard's archive."""

    fates: tuple[str, ...]  # healthy, stopped, damaged, empty or unreachable
    damaged_keys: tuple[int, ...] = (0, 1, 2)  # the key in which each node would be damaged
    third_has: int = KEY_COUNT  # the third voter falls behind after so many keys
    has_removed_node: bool = False
    archive: str = "missing"  # or whole, or damaged
    archive_has: int = KEY_COUNT

    def keys_of(self, position):
        """The keys that a voter's disk still has intact."""
        fate, count = self.fates[position], self.third_has if position == 2 else KEY_COUNT
        if fate in {"empty", "unreachable"}:
            return None
        return set(range(count)) - ({self.damaged_keys[position]} if fate == "damaged" else set())

    @property
    def best_key_count(self):
        """What RAFT RECOVER, `leto repair` or `leto restore` would keep; None without data."""
        disks = [keys for position in range(3) if (keys := self.keys_of(position)) is not None]
        merged = set().union(*disks)
        counts = [min(set(range(KEY_COUNT + 1)) - merged)] if disks or self.has_removed_node else []
        counts += [] if self.archive == "missing" else [self.archive_has]
        return max(counts, default=None)


def draw_disaster(rng):
    fates = ["healthy", "stopped", "damaged", "damaged", "empty", "unreachable"]
    return ShardDisaster(
        fates=tuple(rng.choices(fates, k=3)),
        damaged_keys=tuple(rng.choices(range(KEY_COUNT), k=3)),
        third_has=rng.choice([rng.randrange(1, KEY_COUNT), KEY_COUNT]),
        has_removed_node=rng.random() < 0.3,
        archive=rng.choice(["missing", "whole", "damaged"]),
        archive_has=rng.randrange(KEY_COUNT),
    )


def live_through(site, position, disaster):
    """Let a shard acknowledge its keys, while nodes and the archive fall behind."""
    first, _, third, *removed = site.shards[position]
    assert OK == site.execute(
        site.world.leader(site.shards[position]), f"RAFT TRANSFER {first.name}"
    )
    site.world.run(300)
    for machine in removed:
        site.stop(machine)
        assert OK == site.execute(first, f"LEAVE {machine.name}")
    folder = None if disaster.archive == "missing" else site.begin_archive(first)
    for number in range(KEY_COUNT):
        if number == disaster.third_has:
            site.world.run(1_100)
            site.stop(third)
        if number == disaster.archive_has and disaster.archive == "whole":
            site.extend_archive(first)
        site.write(position, number)
    site.world.run(1_100)
    if disaster.archive == "damaged":
        site.extend_archive(first)
        site.flip_bit(folder.path, b"value-%03d" % disaster.archive_has)


def strike(site, disasters):
    for machine in site.machines:
        site.stop(machine)
    for shard, disaster in zip(site.shards, disasters, strict=True):
        for position, machine in enumerate(shard):
            fate = disaster.fates[position] if position < 3 else "healthy"
            if fate in {"empty", "unreachable"}:
                site.wipe(machine)
            elif fate == "damaged" and (
                position < 2 or disaster.damaged_keys[2] < disaster.third_has
            ):
                site.flip_bit(
                    site.directory(machine), b"value-%03d" % disaster.damaged_keys[position]
                )
            if fate == "stopped":
                site.paths.append(str(site.directory(machine)))
            elif fate != "unreachable":
                site.start(machine)
    site.world.run(3_000)


def check_recovery(root, disasters, local_numbers, interrupt_after):
    site = Site(root, [3 + disaster.has_removed_node for disaster in disasters])
    site.local_names = {f"id{number}" for number in local_numbers if number <= len(site.machines)}
    rename = Path.rename

    def interruptible_rename(path, target):
        site.count_operation()
        return rename(path, target)

    try:
        for position, disaster in enumerate(disasters):
            live_through(site, position, disaster)
        strike(site, disasters)
        site.operations_until_interrupt = interrupt_after
        with mock.patch.object(Path, "rename", interruptible_rename):
            result = site.recover()

        if any(disaster.best_key_count is None for disaster in disasters):
            assert "refused" == result["result"], result
            assert "pass the path of a" in " ".join(result["needs"])
            return
        if result["result"] == "refused" and [0] == [each.best_key_count for each in disasters]:
            # Until its first write, a log has a level that cannot record a restore. So the result
            # looks like an empty cluster that has started by accident, and the command must ask.
            assert "started an empty cluster" in " ".join(result["needs"])
            result = site.recover("--history", result["histories"][0]["id"])
        assert result["result"] in {"healthy", "recovered"}, (result, site.actions)
        site.operations_until_interrupt = None
        for position, disaster in enumerate(disasters):
            keys = site.read(position, KEY_COUNT)
            assert list(range(len(keys))) == keys
            assert len(keys) >= disaster.best_key_count, site.actions
            assert len(keys) == KEY_COUNT or site.losses, site.actions
            site.write(position, KEY_COUNT)
            assert len(site.world.leader(site.shards[position]).members) >= 3 or not any(
                disaster.keys_of(voter) is not None for voter in range(3)
            )
        assert ("healthy", []) == (site.plan()["result"], site.plan()["steps"])
    finally:
        site.close()


@pytest.mark.parametrize("seed", thorough_except(range(400), 0, 1, 2, 3, 4, 6))
def test_the_plan_gives_one_cluster_and_keeps_as_much_as_any_remedy(tmp_path, seed):
    rng = random.Random(seed)
    disasters = [draw_disaster(rng) for _ in range(rng.choice([1, 1, 2]))]
    while all(fate == "empty" for disaster in disasters for fate in disaster.fates):
        disasters[0] = draw_disaster(rng)  # or they would start a new cluster, which looks healthy
    local_numbers = rng.sample(range(1, 9), rng.randrange(9))
    interrupt_after = rng.choice([None, rng.randrange(40)])
    print(disasters, sorted(local_numbers), interrupt_after)  # noqa: T201 - shown on failure

    check_recovery(tmp_path.resolve(), disasters, local_numbers, interrupt_after)
