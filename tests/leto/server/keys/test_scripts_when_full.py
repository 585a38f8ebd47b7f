"""Scripts, functions and their transactions and sessions, while memory or a disk is full."""

from hashlib import sha1

import pytest

from leto.resp import OK, ErrorReply, encode_request
from leto.server import WriteMode
from leto.server.log import errors
from leto.server.world import DiskSpaceMeasured

OOM = errors.OUT_OF_MEMORY
POP = "redis.call('lpop', 'waiting')"
PUSH = "redis.call('rpush', 'active', 'job')"
MOVE = f"{POP} return {PUSH}"
UNMOVED, MOVED = [1, 0], [0, 1]


class Queue:
    """Three nodes with one waiting job, and a client of the leader or of a follower."""

    def __init__(self, world, *, at_follower):
        self.world = world
        self.machines = world.cluster(writes=WriteMode.FORWARD)
        self.machine = self.machines[1 if at_follower else 0]
        self.disks = [self.machine] if at_follower else self.machines  # or the leader would resign
        self.client = world.client(self.machine)
        assert 1 == self.execute("RPUSH", "waiting", "job")

    def execute(self, *words):
        self.client.send_raw(encode_request([word.encode() for word in words]))
        self.world.run(100)
        (reply,) = self.client.received()
        return reply

    def eval(self, text):
        return self.execute("EVAL", text, "0")

    def transact(self, *commands):
        for words in [("MULTI",), *commands]:
            self.execute(*words)
        return self.execute("EXEC")

    def lengths(self):
        return [self.execute("LLEN", "waiting"), self.execute("LLEN", "active")]

    def fill_memory(self):
        assert OK == self.execute("CONFIG", "SET", "maxmemory", "1")

    def fill_disk(self):
        """Return the error for writes that add data."""
        for machine in self.disks:
            machine.tell(DiskSpaceMeasured(machine.settings.limits.disk_reserve_bytes // 2))
        self.world.run(200)
        refusal = self.execute("SET", "a", "b")
        assert refusal.message.startswith("MISCONF")
        return refusal

    def make_room(self):
        for machine in self.disks:
            machine.tell(DiskSpaceMeasured(1 << 40))
        self.world.run(500)
        assert OK == self.execute("CONFIG", "SET", "maxmemory", "0")


@pytest.fixture(params=["leader", "follower"])
def queue(world, request):
    return Queue(world, at_follower=request.param == "follower")


def is_error(reply, refusal):
    return isinstance(reply, ErrorReply) and reply.message.startswith(refusal.message)


def test_a_script_that_has_written_runs_to_its_end_when_memory_is_full(queue):
    queue.fill_memory()

    assert 1 == queue.eval(MOVE)
    assert MOVED == queue.lengths()
    assert is_error(queue.eval(PUSH), OOM)


def test_a_message_does_not_count_as_a_first_write(queue):
    queue.fill_memory()

    assert is_error(queue.eval(f"redis.call('publish', 'a', 'b') {PUSH}"), OOM)


@pytest.mark.parametrize("is_restricted", [False, True])
def test_flags_decide_whether_a_script_or_function_starts(queue, is_restricted):
    library = f"""#!lua name=jobs
        local function move() {MOVE} end
        redis.register_function('move', move)
        redis.register_function{{function_name='force', callback=move, flags={{'allow-oom'}}}}"""
    assert b"jobs" == queue.execute("FUNCTION", "LOAD", library)
    queue.fill_memory()
    if is_restricted:
        assert OK == queue.execute(
            "ACL", "SETUSER", "app", "on", ">pw", "~*ing", "~active", "+@all"
        )
        assert OK == queue.execute("AUTH", "app", "pw")

    assert OOM == queue.eval(f"#!lua\n{MOVE}")
    assert OOM == queue.execute("FCALL", "move", "0")
    assert UNMOVED == queue.lengths()
    assert 1 == queue.eval(f"#!lua flags=allow-oom\nreturn {PUSH}")
    assert 2 == queue.execute("FCALL", "force", "0")


def test_a_transaction_runs_a_script_to_its_end_or_is_discarded(queue):
    queue.fill_memory()

    discarded = queue.transact(("LPOP", "waiting"), ("EVAL", f"#!lua\n{PUSH}", "0"))

    assert errors.exec_aborted(OOM) == discarded
    assert UNMOVED == queue.lengths()
    assert (1,) == queue.transact(("EVAL", MOVE, "0"))
    assert MOVED == queue.lengths()


def test_a_session_does_not_remember_that_memory_was_full(queue):
    session = str(queue.execute("SESSION", "REGISTER"))
    push = ("SESSION", "PERFORM", session, "1", "1", "EVAL", f"return {PUSH}", "0")
    queue.fill_memory()

    assert is_error(queue.execute(*push), OOM)
    assert 1 == queue.execute("SESSION", "PERFORM", session, "2", "1", "EVAL", MOVE, "0")
    queue.make_room()
    assert [2, 2] == [queue.execute(*push), queue.execute(*push)]


@pytest.mark.parametrize(
    "text", [MOVE, f"{POP} pcall(function() {PUSH} end)", f"pcall(function() {PUSH} end) {POP}"]
)
def test_a_full_disk_undoes_a_script_that_adds_data(queue, text):
    refusal = queue.fill_disk()

    assert refusal == queue.eval(text)
    assert refusal == queue.execute("EVALSHA", sha1(text.encode()).hexdigest(), "0")
    assert UNMOVED == queue.lengths()
    assert b"job" == queue.eval(f"return {POP}")


def test_a_script_that_changes_nothing_can_catch_the_error_of_a_full_disk(queue):
    queue.fill_disk()

    assert 7 == queue.eval("redis.pcall('set', 'a', 'b') return 7")


@pytest.mark.parametrize("text", [MOVE, PUSH])
def test_a_full_disk_discards_the_whole_transaction(world, text):
    queue = Queue(world, at_follower=False)
    refusal = queue.fill_disk()

    reply = queue.transact(("LPOP", "waiting"), ("EVAL", text, "0"))

    assert errors.exec_aborted(refusal) == reply
    assert UNMOVED == queue.lengths()


def test_a_session_repeats_a_script_that_a_full_disk_has_undone(queue):
    session = str(queue.execute("SESSION", "REGISTER"))
    move = ("SESSION", "PERFORM", session, "1", "1", "EVAL", MOVE, "0")
    refusal = queue.fill_disk()

    assert refusal == queue.execute(*move)
    assert UNMOVED == queue.lengths()
    queue.make_room()
    assert [1, 1] == [queue.execute(*move), queue.execute(*move)]
    assert MOVED == queue.lengths()


@pytest.mark.parametrize("is_in_transaction", [False, True])
def test_a_forwarded_script_cannot_use_the_reserve_of_the_leaders_disk(world, is_in_transaction):
    queue = Queue(world, at_follower=True)
    leader = queue.machines[0]
    leader.tell(DiskSpaceMeasured(leader.settings.limits.disk_reserve_bytes // 2))

    reply = queue.transact(("EVAL", MOVE, "0")) if is_in_transaction else queue.eval(MOVE)

    assert isinstance(reply, ErrorReply)
    assert errors.DISK_FULL.message in reply.message
    assert UNMOVED == queue.lengths()
    assert b"job" == queue.eval(f"return {POP}")
