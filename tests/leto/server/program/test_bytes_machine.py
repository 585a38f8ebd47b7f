from itertools import count

import pytest

from leto.resp import ErrorReply
from leto.server.program.bytes_machine import SNAPSHOT_FORMAT, ObjectMachine
from leto.server.program.consistency_check import OutcomesDiffer


class Text:
    """A machine."""

    def __init__(self):
        self.text = b"once"

    def apply(self, command):
        self.text = command
        return b"said " + command

    def snapshot(self):
        return self.text

    def restore(self, content):
        self.text = content


def test_a_snapshot_is_the_content_at_the_moment_at_which_it_was_asked_for():
    text = Text()

    chunks = ObjectMachine(text).snapshot(2)
    text.text = b"changed"

    assert [SNAPSHOT_FORMAT + b"o", b"nc", b"e"] == list(chunks)


def test_a_snapshot_that_comes_in_pieces_is_restored_at_once():
    text = Text()
    machine = ObjectMachine(text)

    machine.begin_restore()
    machine.restore_chunk(b"given up")
    machine.begin_restore()
    machine.restore_chunk(SNAPSHOT_FORMAT + b"aft")
    machine.restore_chunk(b"er")
    assert b"once" == text.text
    machine.finish_restore()

    assert b"after" == text.text


def test_time_never_goes_back_and_nothing_is_due():
    machine = ObjectMachine(Text())

    machine.begin((b"at seven",), 7)
    machine.advance_time(5)

    assert (7, None) == (machine.stamp_ms, machine.next_expiry_ms)
    assert not machine.read_must_wait((b"any",), 9)


def test_no_client_reads_it():
    machine = ObjectMachine(Text())

    with pytest.raises(AssertionError, match="no client reads"):
        machine.begin_read((b"GET", b"a"), 0)


class Numbers(Text):
    """Changes before it raises."""

    def apply(self, command):
        self.text += command
        return b"%d" % int(command)


def test_a_command_that_raises_changes_nothing_however_much_came_before():
    numbers = Numbers()
    machine = ObjectMachine(numbers)
    before = b"once" + b"7" * 250

    for _ in range(250):
        machine.begin((b"7",), 0)
    failed = machine.begin((b"x",), 0)

    assert (before, b"7") == (numbers.text, machine.begin((b"7",), 0))
    assert isinstance(failed, ErrorReply)
    assert failed.message.startswith("RAISED ValueError: invalid literal")


class Wild(Numbers):
    """Fails in every way."""

    def apply(self, command):
        self.text += command
        match command:
            case b"memory":
                bytearray(1 << 62)
            case b"recursion":
                return self.recurse()
            case b"permission":
                raise PermissionError(command)
        return b"done"

    def recurse(self):
        return self.recurse()


@pytest.mark.parametrize("size", [0, 20 << 20])
@pytest.mark.parametrize(
    "command, error",
    [
        (b"memory", "MemoryError"),
        (b"recursion", "RecursionError"),
        (b"permission", "PermissionError"),
    ],
)
def test_whatever_apply_raises_is_the_answer_however_large_the_machine(size, command, error):
    wild = Wild()
    wild.text = before = bytes(size)
    machine = ObjectMachine(wild)

    assert machine.begin((command,), 0).message.startswith(f"RAISED {error}")
    assert before == wild.text
    assert b"done" == machine.begin((b"x",), 0)


def test_a_command_may_go_as_deep_on_a_busy_node_as_on_another():
    class Deep(Text):
        def apply(self, command):
            return down(int(command))

    def down(depth):
        return down(depth - 1) if depth else b"bottom"

    def further(frames, call):
        return further(frames - 1, call) if frames else call()

    command = (b"800",)

    assert b"bottom" == ObjectMachine(Deep()).begin(command, 0)
    assert b"bottom" == further(400, lambda: ObjectMachine(Deep()).begin(command, 0))
    assert "RecursionError" in ObjectMachine(Deep()).begin((b"2000",), 0).message


def test_a_machine_may_have_its_own_way_back():
    class Careful(Numbers):
        def apply(self, command):
            self.before = self.text
            return super().apply(command)

        def undo(self):
            self.text = self.before

        def snapshot(self):
            raise AssertionError("there is no copy")

    careful = Careful()

    assert "RAISED" in ObjectMachine(careful).begin((b"x",), 0).message
    assert b"once" == careful.text


class Node:
    """One that applies what a leader says."""

    def __init__(self, *known):
        self.machine = ObjectMachine(self)
        self.known = known

    def apply(self, command):
        return b"%d" % self.known.index(command)

    def snapshot(self):
        return b""

    def restore(self, content): ...


names = map(b"%d".__mod__, count())


def word_of(leader):
    return leader.machine.result_checksum.build_check_command(next(names))


def say(leader, *others, commands=()):
    requests = [*[(command,) for command in commands], word_of(leader)]
    for request in requests:
        for node in (leader, *others):
            node.machine.begin(request, 0)


def test_a_node_whose_commands_come_to_something_else_ends():
    new, same, old = Node(b"add", b"multiply"), Node(b"add", b"multiply"), Node(b"add")
    say(new, same, old)
    say(new, same, old, commands=(b"add", b"add"))
    assert new.machine.result_checksum.needs_check
    say(new, same, old)
    assert not new.machine.result_checksum.needs_check

    say(new, same, old, commands=(b"add", b"multiply"))
    word = word_of(new)
    same.machine.begin(word, 0)
    with pytest.raises(OutcomesDiffer, match="different results on this node"):
        old.machine.begin(word, 0)


def test_words_that_cross_each_other_compare_nothing_wrong():
    nodes = leader, other = Node(b"add"), Node(b"add")
    first, second = word_of(leader), word_of(leader)

    for request in (first, (b"add",), second):
        between = word_of(leader)
        for node in nodes:
            node.machine.begin(request, 0)

    for node in nodes:
        node.machine.begin(between, 0)
    say(leader, other)


def test_a_restored_node_is_compared_from_the_next_word_on():
    new, old = Node(b"add", b"multiply"), Node(b"add")
    say(new, commands=(b"add",))
    old.machine.restore_chunk(SNAPSHOT_FORMAT)
    old.machine.finish_restore()

    say(new, old, commands=(b"multiply",))
    say(new, old)
    say(new, old, commands=(b"multiply",))
    with pytest.raises(OutcomesDiffer):
        say(new, old)
