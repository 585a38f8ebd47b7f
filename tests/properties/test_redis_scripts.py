"""Scripts behave as on redis-server, and a script that exceeds a limit changes nothing."""

import pytest

from leto.kv import KeyValueMachine, deny_growth
from leto.resp import ErrorReply
from leto.server.log.errors import OUT_OF_MEMORY
from leto.steps import run_steps
from tests.support.redis_agreement import assert_agreement

SCRIPTS = """
return {1.9, 'a', true, {2}, false}
return {1, 2, nil, 4}
return {ok='fine'}
return redis.error_reply('MY bad')
return {double=3.5}
return -3.99
return redis.call('GET', KEYS[1])
return redis.call('SET', KEYS[1], 1/3)
return redis.call('INCRBY', KEYS[1], ARGV[1])
return redis.pcall('INCRBY', KEYS[1], 'x').err
return {pcall(redis.call, 'INCRBY', KEYS[1], 'x')}
local a = redis.call('HSET', 'h', 'f', 1) redis.setresp(3) return redis.call('HGETALL', 'h')
return redis.call('HGETALL', 'h')
return redis.call('nosuch')
return redis.call('GET')
return redis.call('EVAL', 'return 1', 0)
redis.call('SELECT', 3) redis.call('SET', 'there', 1) return redis.call('DBSIZE')
error('boom')
error({err='MY boom'})
return unknown
x = 1
local a = nil; return a.b
syntax error here
return redis.sha1hex('a')
return tostring(1/3) .. tostring(2^53)
return cjson.encode({1, 'a/"\\n', {a={0.1, true}}, cjson.null, {}})
return cjson.decode('{"a": [1, 2.5, null, true, "\\\\u00e9"]}').a
return cjson.encode({[1]=1, [50]=5})
return cmsgpack.pack({1, 2, 'a', {b=true}, 1.5, -1, 300, 70000, 0.1, -70000, string.rep('x', 40)})
return {cmsgpack.unpack(cmsgpack.pack(1, 'b', {1, 2, 3}, -5))}
return {struct.unpack('>I2bc0<ld', struct.pack('>I2bc0<ld', 5, 3, 'abc', -7, 0.5))}
return {bit.band(12, 10), bit.bxor(1, 3), bit.lshift(1, 31), bit.rshift(-1, 28), bit.tohex(-1, 4)}
#!lua flags=no-writes
#!lua flags=nonsense
#!lua flags=
#!python
local t = {} for k, v in pairs({a=1, b=2, 7}) do t[#t+1] = tostring(k) .. v end table.sort(t) return t
return {#KEYS, #ARGV, unpack(ARGV)}
cjson.encode_max_depth(1) return {cjson.encode({1}), pcall(cjson.encode, {{1}})}
cjson.encode_invalid_numbers(true) return cjson.encode({1/0, -1/0, cjson.encode_keep_buffer()})
return {pcall(cjson.encode, {[false]=1})}
local a, b = {y=5}, {} a.x, b.x = b, a return cmsgpack.pack(a)
local t = {} for n = 1, 7000 do t[n] = n end return redis.call('RPUSH', 'l', unpack(t))
return {type(redis.call), type(getmetatable(_G)), redis.error_reply('X'), redis.error_reply(1)}
redis.call = 1
string.upper = 1
getmetatable(_G).__index = {}
return redis.sha1hex()
math.randomseed('10') return tostring(math.random())
return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', KEYS[1], '$')
local n = 0 for name in pairs(bit) do n = n + 1 end return n
redis.call('SADD', 's', 'b', 'aa', 'a') return redis.call('SORT', 's', 'BY', '_', 'DESC')
""".strip().splitlines()


def test_scripts_are_answered_as_redis_does(redis):
    requests = [(b"EVAL", script.encode(), b"1", b"k", b"5", b"six") for script in SCRIPTS]

    assert_agreement(redis, [request for request in requests for _ in range(2)])


@pytest.mark.parametrize(
    "shebang", ["", "#!lua\n", "#!lua flags=allow-oom\n", "#!lua flags=no-writes\n"]
)
@pytest.mark.parametrize(
    "first",
    [
        "",
        "redis.call('LLEN', 'waiting')",
        "redis.call('LPOP', 'waiting')",
        "redis.call('DEL', 'missing')",
        "redis.call('PUBLISH', 'channel', 'message')",
        "redis.pcall('HDEL', 'waiting', 'wrong type')",
        "redis.pcall('LPOP')",
        "redis.pcall('SET', 'a', 'b')",
        "redis.pcall('SET', 'a', 'b') redis.call('LPOP', 'waiting')",
    ],
)
def test_full_memory_stops_the_same_scripts_as_in_redis(redis, shebang, first):
    push = (b"RPUSH", b"waiting", b"job")
    script = (b"EVAL", f"{shebang}{first} return redis.call('RPUSH', 'active', 1)".encode(), b"0")
    lengths = [(b"LLEN", b"waiting"), (b"LLEN", b"active")]
    machine = KeyValueMachine()
    redis.call(b"FLUSHALL")
    redis.call(*push)
    machine.apply(push, 1)

    redis.call(b"CONFIG", b"SET", b"maxmemory", b"1")
    theirs = [redis.call(*request) for request in [script, *lengths]]
    redis.call(b"CONFIG", b"SET", b"maxmemory", b"0")
    decided = run_steps(
        machine.prepare(1, 10_000).rewrite_requests([deny_growth(script, OUT_OF_MEMORY), *lengths])
    )
    ours = [machine.apply(request, 1) for request in decided]

    def code_of(reply):
        return reply.message.split()[0] if isinstance(reply, ErrorReply) else reply

    assert list(map(code_of, theirs)) == list(map(code_of, ours))


# What scripts of a log of earlier releases find otherwise: reads show it as it is now.
SINCE_OUTCOMES = r"""
return redis.call('GEOPOS', 'places', 'a')
return redis.call('XREAD', 'STREAMS', 'stream', 0)
redis.setresp(3) return redis.call('XREAD', 'STREAMS', 'stream', 0)
return {big_number='123456789012345678901234567890'}
return {verbatim_string={format='mkd', string='# a'}}
return cjson.decode('{"a": "tab\tline\n"}').a
return cjson.decode('{"a": "raw\ttab"}').a
return cjson.decode('["raw' .. string.char(9, 10, 13) .. '"]')[1]
cjson.encode_sparse_array(true) return cjson.encode({[1]=1, [100]=2})
cjson.encode_sparse_array(false, 0) return cjson.encode({[1]=1, [13]=2})
return {cjson.encode_sparse_array(true, 3, 5)}
return cjson.new().encode({1, 2})
local found = {} for number in ('01 00 -01 1. 0x10 nan inf 1e999 ' .. string.rep('9', 400)):gmatch('%S+') do found[#found + 1] = tostring(cjson.decode(number)) end return found
return {tostring(cjson.decode('-0')), tostring(cjson.decode('[-0]')[1]), cjson.encode(cjson.decode('[9007199254740993]'))}
return {pcall(cjson.decode, '[01,]') == false, pcall(cjson.encode, print) == false}
return {cmsgpack.pack(2^63), cmsgpack.pack(2^64), cmsgpack.pack(-2^63), cmsgpack.pack(1/0), cmsgpack.pack(-1/0)}
return {cmsgpack.unpack_limit('\1\2\3', 0), cmsgpack.unpack_limit('\1\2\3', 2, 1), cmsgpack.unpack(1)}
return {string.format('%.17g', cmsgpack.unpack('\207\255\255\255\255\255\255\255\255')), (pcall(cmsgpack.pack))}
return {struct.unpack('>I2s', struct.pack('>I2s', '5', 7))}
return struct.pack('d', '1.5')
return {bit.band(2.5, 7), bit.bor(3.5, 0), bit.tobit(-1.5), bit.bxor('5', 1), bit.rol(1, 33), bit.ror(1, 1)}
return {bit.arshift(-8.6, 1), bit.bswap(0x12345678), bit.tohex(255.5, -4), bit.bnot(0.4)}
""".strip().splitlines()


def test_what_a_script_finds_is_what_redis_gives_it(redis):
    entries = [(b"XADD", b"stream", b"1-1", b"f", b"v"), (b"GEOADD", b"places", b"0", b"85", b"a")]
    scripts = [(b"EVAL_RO", script.encode(), b"0") for script in SINCE_OUTCOMES]

    assert_agreement(redis, [*entries, *scripts])


BODY = b"redis.register_function('f', function(keys, args) return {keys, args} end)"
LIBRARIES = {  # each one's code, and what is loaded of it
    b"#!lua name=one": BODY,
    b"#!lua name=two": BODY,  # the function is there
    b"#!lua name=three name=four": BODY,
    b"#!lua name=a-b": BODY,
    b"#!lua": BODY,
    b"#!python name=five": BODY,
    b"#!lua name=six": b"return redis.call('PING')",
    b"#!lua name=seven": b"redis.register_function('g', 1)",
    b'#!LUA name="eight"': b"""
redis.register_function{function_name='g', callback=function(keys, args)
  return redis.call('SET', keys[1], args[1])
end, description='sets a key', flags={'allow-oom'}}""",
    b"#!lua name=nine": b"""
local function read(keys) return redis.call('GET', keys[1]) end
redis.register_function{function_name='h', callback=read, flags={'no-writes'}}""",
    b"#!lua name=ten": b"redis.register_function('i', function() error('boom') end)",
}


def test_libraries_of_functions_are_answered_as_redis_does(redis):
    call = (b"FCALL", b"g", b"1", b"k", b"v")
    loads = [(b"FUNCTION", b"LOAD", b"%b\n%b" % library) for library in LIBRARIES.items()]
    names = [b"one", b"eight", b"nine"]

    assert_agreement(
        redis,
        [
            (b"FUNCTION", b"FLUSH"),
            *loads,
            (b"FUNCTION", b"LOAD", b"REPLACE", loads[0][2]),
            *[(b"FUNCTION", b"LIST", b"WITHCODE", b"LIBRARYNAME", name) for name in names],
            *[
                (b"FUNCTION", b"STATS"),
                call,
                (b"FCALL_RO", *call[1:]),
                (b"FCALL_RO", b"H", *call[2:]),
            ],
            *[(b"FCALL", b"f", b"2", b"k", b"l", b"m"), (b"FCALL", b"i", b"0")],
            *[(b"FCALL", b"f", b"2", b"k"), (b"FCALL", b"f", b"x"), (b"FCALL", b"none", b"0")],
            *[(b"FUNCTION", b"DELETE", b"eight"), (b"FUNCTION", b"DELETE", b"eight"), call],
        ],
    )


FILL = b"""
redis.call('SET', 's', 'new') redis.call('DEL', 'gone') redis.call('PERSIST', 'due')
for n = 1, 20 do
  redis.call('HSET', 'h', n, n) redis.call('HDEL', 'h', 'f') redis.call('RPUSH', 'l', n)
  redis.call('LPOP', 'l') redis.call('SADD', 'set', n) redis.call('SPOP', 'set')
  redis.call('ZADD', 'z', n, 'm')
end
redis.call('SET', 'other', 1) redis.call('SWAPDB', 0, 1) redis.call('FLUSHDB')
"""


@pytest.mark.parametrize(
    "excess, reason",
    [
        (b"while true do end", "too many steps"),
        (b"while true do pcall(function() while true do end end) end", "too many steps"),
        (b"while true do redis.pcall('GET', 's') end", "too many steps"),
        (
            b"local t = {} for n = 1, 1e5 do t[n] = n end while true do cjson.encode(t) end",
            "too many steps",
        ),
        (b"local s = 'a' while true do s = s .. s end", "too much memory"),
    ],
)
def test_a_script_that_takes_too_much_has_changed_nothing(excess, reason):
    machine = KeyValueMachine()
    reads = [
        *[(b"GET", b"s"), (b"GET", b"gone"), (b"PTTL", b"due"), (b"HGETALL", b"h")],
        *[(b"LRANGE", b"l", b"0", b"-1"), (b"SMEMBERS", b"set"), (b"DBSIZE",)],
        (b"ZRANGE", b"z", b"0", b"-1", b"WITHSCORES"),
    ]
    for request in (
        *[(b"SET", b"s", b"old"), (b"SET", b"gone", b"v"), (b"SET", b"due", b"v", b"PX", b"9")],
        *[(b"HSET", b"h", b"f", b"v"), (b"RPUSH", b"l", b"a", b"b"), (b"SADD", b"set", b"a")],
        (b"ZADD", b"z", b"1.5", b"m"),
    ):
        machine.apply(request, 1)
    before = [machine.read(request, 1) for request in reads]

    reply = machine.apply((b"EVAL", FILL + excess, b"0"), 1)

    assert ErrorReply(f"ERR the script needs {reason}, and has changed nothing") == reply
    assert before == [machine.read(request, 1) for request in reads]


@pytest.mark.parametrize(
    "probe",
    [
        "return python",
        "return io or os or debug or package or require or dofile",
        "return redis.call.__globals__",
        "return loadstring('\\27Lua')",
        "return loadstring('return io')()",
        "return getmetatable('').__index.dump and coroutine.wrap(function() return os end)()",
        "local t = {[{}]=1, [{}]=2} for k in pairs(t) do return 1 end",
    ],
)
def test_a_script_sees_nothing_outside_and_no_order_of_addresses(probe):
    reply = KeyValueMachine().apply((b"EVAL", probe.encode(), b"0"), 1)

    assert reply is None or isinstance(reply, ErrorReply)
