"""Script features of Redis 7.2 and 7.4. The expected replies are those of Redis 7.4."""

import pytest

import leto.server.admin.info  # noqa: F401 - declares WAIT
from leto.kv import AS_USER, CHANGE_USERS
from leto.kv.script_effects import ScriptEffects
from leto.levels import COMMAND_LEVEL, NAMED_DENIALS_LEVEL
from leto.resp import OK, ErrorReply
from leto.steps import run_steps
from tests.leto.kv.lua.test_scripts import MIB, Leader


@pytest.fixture
def leader():
    return Leader(COMMAND_LEVEL)


@pytest.fixture
def old_log():
    return Leader(2)


@pytest.mark.parametrize(
    "number,text",
    [
        ("1/3", b"0.3333333333333333"),
        ("0.1", b"0.1"),
        ("1e17", b"100000000000000000"),
        ("2^63", b"9223372036854776000"),
        ("1e20", b"1e+20"),
        ("1e-5", b"0.00001"),
        ("1e-7", b"1e-7"),
        ("-1/math.huge", b"0"),
        ("-1/0", b"-inf"),
    ],
)
def test_a_number_is_passed_to_a_command_with_the_fewest_digits(leader, number, text):
    leader.eval(f"redis.call('SET', 'n', {number})")

    assert text == leader.do("GET", "n")


def test_geopos_has_the_17_decimals_of_redis_7_4(leader):
    leader.do("GEOADD", "g", "13.361389", "38.115556", "p")

    position = leader.eval("return redis.call('GEOPOS', 'g', 'p')[1]")

    assert (b"13.36138933897018433", b"38.11555639549629859") == position


def test_os_clock_advances_with_the_work_of_the_script(leader):
    busy_wait = "local start = os.clock() while os.clock() - start < 0.001 do end return 1"
    measure = "local start = os.clock() for i = 1, 1e6 do end return (os.clock() - start) * 1000"

    assert 1 == leader.eval(busy_wait)
    assert leader.eval(measure) >= 5  # a million steps count as 10 ms
    assert (b"clock",) == leader.eval("local t = {} for k in pairs(os) do t[#t+1] = k end return t")


@pytest.mark.parametrize(
    "arguments,reply",
    [
        ("'WAIT', 1, 0", 0),
        ("'WAITAOF', 0, 1, 0", (0, 0)),
        ("'WAIT', 'x', 0", ErrorReply("ERR value is not an integer or out of range")),
        ("'WAIT', 1, -1", ErrorReply("ERR timeout is negative")),
    ],
)
def test_wait_returns_at_once(leader, arguments, reply):
    assert reply == leader.eval(f"return redis.pcall({arguments})")


def test_stream_reads_with_block_return_at_once(leader):
    leader.do("XGROUP", "CREATE", "s", "g", "0", "MKSTREAM")
    leader.do("XADD", "s", "1-1", "a", "b")
    entries = ((b"s", ((b"1-1", (b"a", b"b")),)),)
    read = "return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', 's', ARGV[1])"
    claim = "return redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'BLOCK', 0, 'STREAMS', 's', '>')"

    assert [entries, None] == [leader.eval(read, "0"), leader.eval(read, "$")]
    assert entries == leader.machine.read((b"EVAL_RO", read.encode(), b"0", b"0"), 1_000)
    assert [entries, None] == [leader.eval(claim), leader.eval(claim)]
    assert 1 == leader.do("XPENDING", "s", "g")[0]


def test_scripts_in_old_logs_keep_their_results(old_log):
    assert b"0.33333333333333331" == old_log.eval("return redis.call('ECHO', 1/3)")
    assert "nonexistent global variable 'os'" in old_log.eval("return os.clock()").message
    for call in ("'WAIT', 0, 0", "'XREAD', 'BLOCK', 0, 'STREAMS', 's', '$'"):
        assert "is not allowed" in old_log.eval(f"return redis.pcall({call})").message


@pytest.mark.parametrize(
    "level,call,text",
    [
        (
            NAMED_DENIALS_LEVEL,
            "'DEL', 'a'",
            "ACL failure in script: User bob has no permissions to run the 'del' command",
        ),
        (
            NAMED_DENIALS_LEVEL,
            "'GET', 'b'",
            "ACL failure in script: No permissions to access a key",
        ),
        (
            NAMED_DENIALS_LEVEL - 1,
            "'DEL', 'a'",
            "The user executing the script can't run this command or subcommand",
        ),
    ],
)
def test_the_text_of_an_acl_error_depends_on_the_command_level(level, call, text):
    leader = Leader(level)
    rules = b"on ~a +@all -del".split()
    assert OK == leader.do(CHANGE_USERS, b"SETUSER", b"bob", *rules, is_internal=True)
    request = (AS_USER, b"bob", b"EVAL", f"return redis.pcall({call})".encode(), b"0")

    effects = ScriptEffects(leader.machine, 1_000, MIB)
    (rewritten,) = run_steps(effects.rewrite_requests([request]))

    assert ErrorReply(f"ERR {text}") == leader.machine.apply(rewritten, 1_000)
