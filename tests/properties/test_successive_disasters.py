"""`leto recover` after two to four disasters in a row, with every file that earlier ones left.

Each write has its own key. The operator answers truthfully, with the history that served last.
After each recovery, a key may be missing only if no surviving file had it, or a rollback undid it,
and only if a plan has named its entry. A key that was once missing never returns.
"""

import random
import re
import shutil
from contextlib import closing, contextmanager

import attrs
import pytest

from leto.resp import OK
from leto_adapters.archive.folders import format_time
from leto_adapters.commands import restore
from tests.leto.server.sharding.conftest import Cluster
from tests.leto.server.sharding.test_split import order_without
from tests.support.sites import KEY_PREFIXES, Site, address

pytestmark = pytest.mark.plain

HOUR_MS = 3_600_000
LEVELS_OF_A_RELEASE = (
    "leto.kv.KeyValueMachine.newest_level",
    "leto.kv.KeyValueMachine.oldest_served_level",
    "leto.server.sharding.restored_log.OLDEST_SERVED_LEVEL",
    "leto_adapters.restoring.repair.OLDEST_SERVED_LEVEL",
)


class Story:
    """A production cluster with its operator, and what its clients know."""

    def __init__(self, root, seed):
        self.root, self.rng = root, random.Random(seed)
        self.site = site = Site(root, [3], seed)
        site.local_names = {f"id{n}" for n in (1, 2, 3) if self.rng.random() < 0.7}
        site.answer, site.on_stopped = self.answer, self.supervise
        self.neighbours = []  # the other clusters in the archive
        self.write_count = 0
        self.indexes = {}  # the entry of each acknowledged write that was not given up
        self.doomed = set()  # the writes that the next recovery cannot keep
        self.true_places = set()
        self.restarts_left = 0
        self.rollback_indexes = []
        self.write()

    def close(self):
        for site in (self.site, *self.neighbours):
            site.close()

    def leaders(self):
        return [self.site.world.leader(shard) for shard in self.site.shards]

    def write(self, shard=None, *, is_archived=True):
        """Write some keys, to one shard or to all, and return them."""
        site, keys = self.site, set()
        for position, prefix in enumerate(KEY_PREFIXES):
            owner = site.shards[position % len(site.shards)]
            for _ in range(self.rng.choice([1, 2, 12]) if shard in (None, owner) else 0):
                self.write_count += 1
                leader, key = site.world.leader(owner), f"{prefix}{self.write_count}"
                assert OK == site.execute(leader, f"SET {key} value-{key}.")
                self.indexes[key] = leader.raft.last_applied
                keys.add(key)
        site.world.run(1_100)
        if is_archived:
            site.archive_all()
        return keys

    # --- everyday life ---

    def elect(self, shard=None):
        shard = shard or self.rng.choice(self.site.shards)
        leader = self.site.world.leader(shard)
        self.site.stop(leader)
        self.site.start(leader)
        self.site.world.run(3_000)

    def restart_all(self):
        machines = [machine for shard in self.site.shards for machine in shard]
        for act in (self.site.stop, self.site.start):
            for machine in machines:
                act(machine)
        self.site.world.run(3_000)

    def jump_clocks(self):
        self.site.set_clocks(self.rng.choice([HOUR_MS, -HOUR_MS, 9_600 * HOUR_MS]))
        self.write()
        if self.rng.random() < 0.7:  # or else the disaster finds them wrong
            self.site.set_clocks(0)

    def split(self):
        site = self.site
        if len(site.machines) <= 6 and len(site.shards) == 1:
            upper = [self.add_machine() for _ in range(3)]
            site.archive_all()
            site.shards.append(upper)
            site.split(upper)
            site.set_join_addresses()

    def add_machine(self):
        machine = self.site.add_machine(len(self.site.machines) + 1)
        machine.clock_ahead_ms = self.site.machines[0].clock_ahead_ms
        return machine

    def cancel_split(self):
        site = self.site
        if len(site.machines) >= 6:
            return
        new, (leader,) = self.add_machine(), self.leaders()
        assert OK == site.execute(leader, f"RAFT ROLE {new.name} LEARNER")
        site.archive_all()
        order_without(
            Cluster(site.world, site.shards[0], [new]), [new], f"RAFT SPLIT 8192 {new.name}"
        )
        site.stop(new)
        site.archive_all()
        site.world.run(2_000)
        assert OK == site.execute(leader, "RAFT SPLIT CANCEL")
        site.world.run(1_000)

    def start_staging(self):
        """Start a cluster whose node has the name of one in production."""
        root = self.root / f"neighbour-{len(self.neighbours)}"
        self.neighbours.append(site := Site(root, [1], seed=self.rng.random()))
        site.archive = self.site.archive
        return site

    def try_restore(self):
        site = self.start_staging()
        (machine,) = site.machines
        site.wipe(machine)
        machine.settings = attrs.evolve(machine.settings, name="trial")
        folder = self.site.folder_of(self.leaders()[0]).path
        assert 0 == restore.main([str(folder), f"-raftdir={site.directory(machine)}", "-id=trial"])
        site.start(machine)

    def run_neighbours(self):
        for site in self.neighbours:
            site.world.unix_ms = self.site.world.unix_ms
            site.world.run(3_000)
            for _ in range(self.rng.choice([1, 40])):
                assert OK == site.execute(site.machines[0], "SET {b}foreign 1")
            site.archive_all()

    # --- disasters ---

    def lose_majority(self):
        site, shard = self.site, self.rng.choice(self.site.shards)
        survivor, *lost = self.rng.sample(shard, 3)
        hidden = []
        if self.rng.random() < 0.7:
            site.stop(survivor)
            for _ in range(self.rng.randrange(3)):
                self.elect(shard)
            keys = self.write(shard)
            if self.rng.random() < 0.7:  # their archives are on their own machines
                self.doomed, hidden = keys, [site.folder_of(machine).path for machine in lost]
        for machine in lost:
            site.stop(machine)
            if machine.name in site.local_names:
                site.wipe(machine)
        site.start(survivor)
        with self.hiding(hidden):
            self.recover()
        site.paths += [
            str(path) for machine in lost for path in site.directory(machine).glob("set-aside-*")
        ]

    @contextmanager
    def hiding(self, folders):
        for folder in folders:
            shutil.move(folder, self.root)
        yield
        for folder in folders:
            shutil.move(self.root / folder.name, folder)

    def lose_disks(self):
        site = self.site
        shard = self.rng.choice([None, *site.shards])
        machines = shard or [machine for each in site.shards for machine in each]
        self.doomed = self.write(shard, is_archived=False)
        for machine in machines:
            site.wipe(machine)
        if len(site.shards) == 1 and self.rng.random() < 0.6:  # the supervisor starts them empty
            for machine in machines:
                site.start(machine)
            site.world.run_until(lambda: len(site.world.leader().members) == 3)
            assert OK == site.execute(site.world.leader(), "SET {b}foreign 1")
            site.archive_all()
            self.recover(is_serving=True)
        else:
            self.recover()

    def damage_disks(self):
        site, shard = self.site, self.rng.choice(self.site.shards)
        keys = [min(self.write(shard, is_archived=False)) for _ in range(4)]
        for machine, key in zip(shard, keys, strict=False):
            site.stop(machine)
            site.flip_bit(site.directory(machine), f"value-{key}.".encode())
        for machine in shard:
            site.start(machine)
        self.recover()

    def flush(self):
        site = self.site
        clocks = [leader.node.status.log_clock for leader in self.leaders()]
        moment_ms = max(clock.unix_time_ms() for clock in clocks)
        self.rollback_indexes = [leader.raft.last_applied + 1 for leader in self.leaders()]
        site.world.run_until(lambda: all(clock.unix_time_ms() > moment_ms for clock in clocks))
        self.doomed = self.write()
        for leader in self.leaders():
            assert OK == site.execute(leader, "FLUSHALL")
        site.archive_all()
        self.recover("--before", format_time(moment_ms))

    # --- the recovery ---

    def note_truth(self):
        self.true_places = {
            (f"{machine.consensus.identity.cluster_id:016x}", place)
            for shard in self.site.shards
            for machine in shard
            for place in (address(machine), str(self.site.folder_of(machine).path))
        }

    def answer(self, result):
        if "--before-index" in str(result["needs"]):
            return tuple(f"--before-index={index}" for index in self.rollback_indexes)
        return tuple(
            f"--history={history['id']}"
            for history in result["histories"]
            if any(
                (history["cluster_id"], place) in self.true_places for place in history["locations"]
            )
        )

    def supervise(self, machine):
        if self.restarts_left:
            self.restarts_left -= 1
            self.site.start(machine)

    def recover(self, *flags, is_serving=False):
        site = self.site
        site.world.run(3_000)
        site.paths = [path for path in site.paths if (self.root / path).exists()]
        site.losses, self.restarts_left = [], self.rng.choice([0, 1, 3])
        self.run_neighbours()
        if is_serving:  # then the command only lists the histories
            flags += self.answer(site.plan())

        result = site.recover(*flags)

        assert "recovered" == result["result"], str((result, site.actions))
        present = {key.decode() for each in self.leaders() for key in site.execute(each, "KEYS *")}
        assert self.indexes.keys() - self.doomed == present, str((site.losses, site.actions))
        for key in self.doomed:
            assert is_named(self.indexes.pop(key), site.losses), (key, site.losses)
        self.doomed = set()
        assert not (self.root / "state.json").exists()
        self.complete_the_shards()

    def complete_the_shards(self):
        """Remove a node that only the archive had named, and check that all others are back."""
        for shard, leader in zip(self.site.shards, self.leaders(), strict=True):
            names = {machine.name for machine in shard}
            assert names <= leader.members.keys()
            for name in sorted(leader.members.keys() - names):
                self.site.wipe(self.site.named(name))
                assert OK == self.site.execute(leader, f"LEAVE {name}")


def is_named(index, losses):
    text = "\n".join(losses)
    ranges = re.findall(r"the entries (\d+) to (\d+)", text)
    kept = re.findall(r"to entry (\d+).*Later writes", text)
    return any(int(first) <= index <= int(last) for first, last in ranges) or any(
        index > int(last) for last in kept
    )


@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=[] if n in {2, 3} else pytest.mark.thorough) for n in range(200)]
)
def test_no_write_is_lost_unannounced_and_none_returns(tmp_path, monkeypatch, seed):
    if seed % 4 == 3:
        for name in LEVELS_OF_A_RELEASE:
            monkeypatch.setattr(name, 8)  # which records nothing
    with closing(Story(tmp_path.resolve(), seed)) as story:
        rng = story.rng
        events = [story.elect, story.jump_clocks, story.split, story.cancel_split]
        events += [story.start_staging, story.try_restore]
        disasters = [story.lose_majority] * 2 + [story.lose_disks, story.damage_disks, story.flush]
        for remaining_count in reversed(range(rng.randint(2, 4))):
            if seed % 8 == 7 and not remaining_count:  # this release meets the unrecorded history
                monkeypatch.undo()
                story.restart_all()
            for happen in (*rng.sample(events, rng.randrange(3)), rng.choice(disasters)):
                print(happen.__name__)  # noqa: T201 - shown on failure
                story.note_truth()
                happen()
                story.write()
                story.run_neighbours()
