"""Lua scripts that make the operations on dicts, locks and queues atomic.

`TIME` in a script returns the log's time, by which keys expire.
"""

from typing import Final

_NOW: Final = """
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
"""

ACQUIRE_LOCK: Final = (
    """
local id, is_taken = ARGV[1], redis.call('HGET', KEYS[1], 'key')
if is_taken or redis.call('EXISTS', KEYS[3]) == 1 then"""
    + _NOW
    + """local line, places, last = redis.call('HGETALL', KEYS[3]), {}, 0
  for i = 1, #line, 2 do
    local place, expiry = string.match(line[i + 1], '(%d+) (%d+)')
    if line[i] == id or tonumber(expiry) > now then
      places[line[i]], last = tonumber(place), math.max(last, tonumber(place))
    else
      redis.call('HDEL', KEYS[3], line[i])
    end
  end
  local own, ahead = places[id] or last + 1, is_taken and 1 or 0
  for _, place in pairs(places) do
    if place < own then ahead = ahead + 1 end
  end
  if ahead > 0 then
    redis.pcall('HSET', KEYS[3], id, string.format('%.0f %.0f', own, now + ARGV[5]))
    redis.call('PEXPIRE', KEYS[3], ARGV[6])
    return {0, ahead}
  end
  redis.call('HDEL', KEYS[3], id)
end
local token = redis.call('INCR', KEYS[2])
if token < tonumber(ARGV[4]) then
  token = ARGV[4]
  redis.call('SET', KEYS[2], token)
end
redis.call('HSET', KEYS[1], 'key', id, 'token', token, 'holder', ARGV[3])
redis.call('PEXPIRE', KEYS[1], ARGV[2])
return {tonumber(token), 0}
"""
)
"""The script that acquires a lock, or else joins its line or renews the place in it.

KEYS are the lock, its token counter and its line: a hash with each waiter's place and the time at
which that expires. ARGV is the holder id, the lock's TTL in milliseconds, the holder's name, the
lowest token that it may get, the TTL of its place and that of the line. The result is `{token, 0}`,
or `{0, the number of clients ahead}`, which includes the holder. While memory is full, a client
waits without a place.
"""

RENEW_LOCK: Final = """
if redis.call('HGET', KEYS[1], 'key') ~= ARGV[1] then return 0 end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])
"""

RELEASE_LOCK: Final = """
if redis.call('HGET', KEYS[1], 'key') == ARGV[1] then
  redis.call('DEL', KEYS[1])
else
  redis.call('HDEL', KEYS[2], ARGV[1])
end
"""
"""The script that releases a lock, or leaves its line. KEYS are the lock and the line."""

SET_DEFAULT: Final = """
redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[2])
return redis.call('HGET', KEYS[1], ARGV[1])
"""

REPLACE_VALUE: Final = """
if (redis.call('HGET', KEYS[1], ARGV[1]) or '') ~= ARGV[2] then return 0 end
redis.call('HSET', KEYS[1], ARGV[1], ARGV[3])
return 1
"""
"""The script that compares and sets a field of a hash.

ARGV is the field, its expected value (empty for a missing field) and its new value.
"""

PUT_JOB: Final = """
local number = redis.call('INCR', KEYS[2])
redis.call('RPUSH', KEYS[1], number .. ' ' .. ARGV[1])
return number
"""

TAKE_JOB: Final = (
    _NOW
    + """
for _, key in ipairs(redis.call('ZRANGEBYSCORE', KEYS[2], '-inf', now)) do
  redis.call('LPUSH', KEYS[1], redis.call('HGET', KEYS[3], key))
  redis.call('HDEL', KEYS[3], key)
  redis.call('ZREM', KEYS[2], key)
end
local job = redis.call('LPOP', KEYS[1])
if job then
  redis.call('HSET', KEYS[3], ARGV[1], job)
  redis.call('ZADD', KEYS[2], now + ARGV[2], ARGV[1])
end
return job
"""
)
"""The script that requeues expired jobs and then claims the first waiting job.

KEYS are the list of waiting jobs, the sorted set of lease deadlines, and the hash of claimed jobs.
ARGV is the holder id and the TTL in milliseconds. `RENEW_JOB` and `FINISH_JOB` take the same KEYS.
"""

COUNT_JOBS: Final = (
    _NOW
    + """
local count = redis.call('LLEN', KEYS[1]) + redis.call('ZCOUNT', KEYS[2], '-inf', now)
for _, id in ipairs(ARGV) do
  if tonumber(redis.call('ZSCORE', KEYS[2], id) or 0) > now then count = count + 1 end
end
return count
"""
)
"""The script that counts the waiting jobs, the expired claims, and the claims that ARGV names."""

RENEW_JOB: Final = (
    _NOW
    + """
if redis.call('HEXISTS', KEYS[3], ARGV[1]) == 0 then return 0 end
redis.call('ZADD', KEYS[2], now + ARGV[2], ARGV[1])
return 1
"""
)

FINISH_JOB: Final = """
local job = redis.call('HGET', KEYS[3], ARGV[1])
if job and ARGV[2] == 'failed' then redis.call('LPUSH', KEYS[1], job) end
redis.call('HDEL', KEYS[3], ARGV[1])
redis.call('ZREM', KEYS[2], ARGV[1])
"""
