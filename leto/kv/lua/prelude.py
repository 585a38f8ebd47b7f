"""The Lua side of the sandbox: code that builds the environment in which scripts run.

Invariants:

1. Scripts are deterministic: they cannot access a clock, files or memory addresses.
2. Scripts are bounded: their steps are counted.
3. A script cannot observe state that an earlier script left behind.
4. Errors are raised in Lua, never by Python. `leto.kv.lua.interpreter` explains why.

Scripts run in a coroutine, so that they can pause between two commands.
"""

from typing import Final

PRELUDE: Final = rb"""
local python, ordered_next, patterns, add_guards = ...
local debug, error, getmetatable, loadstring, next = debug, error, getmetatable, loadstring, next
local pcall, rawset, select, setfenv, setmetatable = pcall, rawset, select, setfenv, setmetatable
local tostring, type, unpack, xpcall = tostring, type, unpack, xpcall
local create, resume, running = coroutine.create, coroutine.resume, coroutine.running
local yield, status = coroutine.yield, coroutine.status
local gcinfo, getinfo, sethook = gcinfo, debug.getinfo, debug.sethook
local call, ticked = python.call, python.ticked
local tick, many = python.tick, python.many
local is_jit = ordered_next ~= nil
ordered_next = ordered_next or next  -- only LuaJIT needs another one

-- Steps. Once there were too many, the next one fails, too, whatever the script catches.
local is_over = false

local function count()
  if is_over or ticked() then
    is_over = true
    sethook(count, '', 1)
    error('too much', 0)
  end
end

local function give_up()
  is_over = true
  count()
end

-- The coroutine in which scripts run, one after the other.
local worker, work
local has_coroutines = false  -- whether a script has made more of them

local source = 'user_script'  -- or that of a function
local noted_error, noted_line  -- of an error that a guard has caught and raised again

-- The line of the script at which a coroutine is.
local function line_in(thread)
  for level = 0, 20 do
    local place = getinfo(thread, level, 'Sl')
    if not place then break end
    if place.source == '@' .. source then return place.currentline end
  end
  return 1
end

-- One instruction can copy or compare all of a script's memory. So the more memory a script has, the more
-- often Lua looks at the clock. Scripts in the log have no guards and no clock: every node runs them, and
-- must count their steps as earlier releases do.
if add_guards then
  local TICK_STEPS, HOOK_STEPS = 100, 9  -- Lua also counts the first two lines of `count`
  local GUARD_SHARE = 0.1  -- the instructions of a guard replace work of C, which counted no steps
  local is_late, search, steps_at_once = python.is_late, patterns.state, tick
  local ticks, steps = 0, 0
  tick = TICK_STEPS + HOOK_STEPS

  function count()
    ticks = ticks + 1
    if ticks * gcinfo() < 32768 then return end
    steps, ticks = steps + ticks * TICK_STEPS, 0
    if is_over or steps < steps_at_once then
      is_over = is_over or is_late()
    else
      local is_guard = getinfo(is_jit and 3 or 2, 'S').source == '=guards' and not search.is_excessive
      is_over = ticked(is_guard and steps * GUARD_SHARE or steps)
      steps = 0
    end
    if is_over then give_up() end
    if is_jit then return end
    steps = steps + HOOK_STEPS - 1
    sethook(count, '', tick)  -- the lines above do not count, and the script gets a longer tick
  end

  function give_up()
    is_over, ticks = true, math.huge
    sethook(count, '', 1)
    error('too much', 0)
  end

  add_guards(patterns, {
    look_at_clock = function() if is_late() then give_up() end end,
    charge = function(counted) if ticked(counted) then give_up() end end,
    place = function() return source .. ':' .. line_in(running()) .. ': ' end,
    note_line = function(raised)
      if not is_over and not rawequal(raised, noted_error) then
        noted_error, noted_line = raised, line_in(running())
      end
      return raised
    end,
  }, python.memory_bytes_max)
end

for _, name in ipairs({'dofile', 'gcinfo', 'getfenv', 'io', 'loadfile', 'module',
                       'newproxy', 'os', 'package', 'print', 'python', 'require', 'setfenv'}) do
  _G[name] = nil
end
_G.debug = false  -- lupa looks for this name at each call, and would have to make a string of it

-- Lua cannot leave a function of C, or a metamethod, and come back. A metamethod has no name here.
local function may_pause()
  if running() ~= worker then return false end
  for level = 3, 21 do
    local place = getinfo(level, 'Snf')
    if place.func == work then return true end
    if place.what == 'C' or place.namewhat == '' then return false end
  end
  return false
end

local function obey(order, reply)
  if order == python.OVER then give_up() end
  if order == python.PAUSE and may_pause() then yield() end
  if order <= python.PAUSE then return reply end
  while order == python.WAIT do
    if may_pause() then yield() end
    reply, order = python.wait()
  end
  if order ~= python.MORE then return order and obey(order, reply) or reply end
  local size, members = 0
  repeat
    members, order = python.more()
    if order == python.OVER then give_up() end
    for place = 1, members and #members or 0 do reply[size + place] = members[place] end
    size = size + (members and #members or 0)
    if order and may_pause() then yield() end
  until not members
  return reply
end

function coroutine.create(body)
  has_coroutines = true
  local made = create(body)
  sethook(made, count, '', tick)
  return made
end

-- An error of a library is a table with this key, until a script sees it.
local of_library = {}

local function plain(raised)
  return type(raised) == 'table' and raised[of_library] or raised
end

local function resumed(done, ...)
  if is_over then give_up() end
  if not done then return false, plain(...) end
  return true, ...
end

function coroutine.resume(...)
  return resumed(resume(...))
end

local function unwrapped(done, ...)
  if is_over then give_up() end
  if not done then error(..., 0) end
  return ...
end

function coroutine.wrap(body)
  local made = _G.coroutine.create(body)
  return function(...) return unwrapped(resume(made, ...)) end
end

function coroutine.running()
  local current = running()
  return current ~= worker and current or nil
end

function coroutine.yield(...)
  if running() == worker then error('attempt to yield across metamethod/C-call boundary', 0) end
  return yield(...)
end

-- Nothing tells an address: neither a text nor an order.
local orders = {string = true, number = true, boolean = true}

function _G.tostring(value)
  local kind = type(value)
  if kind == 'table' or kind == 'userdata' then
    local meta = getmetatable(value)
    return meta and type(meta) == 'table' and meta.__tostring and tostring(value) or kind
  end
  return (kind == 'function' or kind == 'thread') and kind or tostring(value)
end

local shown = {}  -- what a table that cannot be changed stands for

function _G.next(values, key)
  local following, value = ordered_next(shown[values] or values, key)
  if following ~= nil and not orders[type(following)] then
    error('a table with keys that are not strings, numbers or booleans has no order', 2)
  end
  return following, value
end

local next_in_order = _G.next

function _G.pairs(values)
  return next_in_order, values, nil
end

function _G.getmetatable(value)
  return getmetatable(value) or nil  -- Redis has none for what cannot be changed
end

function _G.collectgarbage()
  return 0
end

function math.random(low, high)
  local chance = python.random()
  if not low then return chance end
  if not high then low, high = 1, low end
  if low > high then error('interval is empty', 2) end
  return low + math.floor(chance * (high - low + 1))
end

function math.randomseed(seed)
  local number = tonumber(seed)
  if not number then error("bad argument #1 to 'randomseed' (number expected)", 2) end
  python.seed(number)
end

-- What a script sees as its globals, and what a library does.
local env, library_env, guarded = {}, {}, {}

local function refuse_change()
  error('Attempt to modify a readonly table', 2)
end

function _G.rawset(values, key, value)
  if guarded[values] then error('Attempt to modify a readonly table', 0) end
  return rawset(values, key, value)
end

function _G.setmetatable(values, meta)
  if guarded[values] then error('Attempt to modify a readonly table', 0) end
  return setmetatable(values, meta)
end

function _G.loadstring(source, name)
  if type(source) == 'string' and source:byte() == 27 then
    return nil, 'precompiled code is not loaded'
  end
  local chunk, message = loadstring(source, name)
  return chunk and setfenv(chunk, env), message
end

function _G.load(pieces, name)
  local source = {}
  for piece in pieces do
    if piece == '' then break end
    source[#source + 1] = piece
  end
  return _G.loadstring(table.concat(source), name or '=(load)')
end

local function caught(done, ...)
  if done then return true, ... end
  local raised = plain(...)
  if type(raised) == 'table' and type(raised.err) == 'string' then raised = raised.err end
  return false, raised
end

function _G.pcall(...)
  return caught(pcall(...))
end

-- Lua calls the handler where the error was raised. Inside `count`, Lua counts no steps.
function _G.xpcall(body, handle)
  return xpcall(body, function(raised)
    if is_over then return raised end
    return handle(plain(raised))
  end)
end

-- What Python's functions return: whether they were done, and the values or an error. Only so many
-- values go to Python at once; a table may have more.
local function answered(done, ...)
  if done then return ... end
  local raised, order = ...
  if order then give_up() end
  error(type(raised) == 'string' and {[of_library] = raised} or raised, 0)
end

local function sent(ask, ...)
  if select('#', ...) > many then return python.spread(ask, {...}, select('#', ...)) end
  return ask(...)
end

local function offered(ask)
  return function(...)
    if select('#', ...) > many then return answered(python.spread(ask, {...}, select('#', ...))) end
    return answered(ask(...))
  end
end

-- Python copies a string each time that the string occurs. `python.spread` counts the bytes meanwhile.
if add_guards then
  function sent(ask, ...)
    if select('#', ...) > many or gcinfo() > 4096 then return python.spread(ask, {...}, select('#', ...)) end
    return ask(...)
  end

  function offered(ask)
    return function(...) return answered(sent(ask, ...)) end
  end
end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = python.version, REDIS_VERSION_NUM = python.version_number,
}

function redis.call(...)
  local reply, order = sent(call, ...)
  if order then reply = obey(order, reply) end
  if type(reply) == 'table' and reply.err then error(reply, 0) end
  return reply
end

function redis.pcall(...)
  local reply, order = sent(call, ...)
  if order then reply = obey(order, reply) end
  return reply
end

-- Faster ways for scripts whose steps need not be those of earlier releases.
if add_guards then
  local ARRAY, STATUS = python.ARRAY, python.STATUS

  local function received(reply, order, ...)
    if order == ARRAY then return {...} end
    if order == STATUS then return {ok = reply} end
    if order then reply = obey(order, reply) end
    return reply
  end

  function redis.call(...)
    local reply = received(sent(call, ...))
    if type(reply) == 'table' and reply.err then error(reply, 0) end
    return reply
  end

  function redis.pcall(...)
    return (received(sent(call, ...)))
  end
end

local function reply(field, text, ...)
  if type(text) ~= 'string' or select('#', ...) > 0 then
    return {err = 'ERR wrong number or type of arguments'}
  end
  return {[field] = text}
end

function redis.error_reply(...)
  local made = reply('err', ...)
  made.err = made.err:gsub('^-', '')
  if not made.err:find(' ') then made.err = 'ERR ' .. made.err end
  return made
end

function redis.status_reply(...) return reply('ok', ...) end

function redis.sha1hex(...)
  if select('#', ...) ~= 1 then error({err = 'ERR wrong number of arguments'}, 0) end
  return answered(python.sha1hex(tostring(...)))
end

function redis.setresp(version) python.setresp(version) end
redis.acl_check_cmd = offered(python.allows)
function redis.replicate_commands() return true end
function redis.log() end
function redis.set_repl() end
function redis.breakpoint() return false end
function redis.debug() end

local proxies = {}

local function read_only(values)
  local proxy = setmetatable({}, {__index = values, __newindex = refuse_change, __metatable = false})
  shown[proxy], guarded[proxy] = values, true
  proxies[#proxies + 1] = proxy
  return proxy
end

local known = {redis = read_only(redis)}
for name, value in next, _G do
  if name ~= '_G' and name ~= 'debug' then
    known[name] = type(value) == 'table' and read_only(value) or value
  end
end
getmetatable('').__metatable = false

-- The libraries that Python has. `made` is a table of its functions and of other values.
local function library_of(made)
  local library = {}
  for name, value in next, made do
    library[name] = value == python.null and value or offered(value)
  end
  return library
end

for name, made in next, python.libraries do
  local library = library_of(made)
  if library.new then  -- another cjson, with settings of its own
    library.new = function() return library_of(answered(made.new())) end
  end
  known[name] = read_only(library)
end

local function refuse_name(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

-- While a library registers its functions, it sees nothing else.
local library_meta
local bodies = {}  -- of the functions, by name
local registering = {redis = {log = redis.log}}
for name, value in next, redis do
  if orders[type(value)] then registering.redis[name] = value end  -- no functions
end

function registering.redis.register_function(...)
  if library_meta.__index ~= registering then
    error({err = 'ERR redis.register_function can only be called on FUNCTION LOAD command'}, 0)
  end
  local name, body = answered(python.register(...))
  bodies[name] = body
end

setmetatable(registering.redis, {__index = refuse_name})
registering.redis = read_only(registering.redis)
setmetatable(known, {__index = refuse_name})
setmetatable(registering, {__index = refuse_name})

library_meta = {__index = known, __newindex = refuse_change, __metatable = read_only({})}
setmetatable(library_env, library_meta)
setmetatable(env, {__index = known, __newindex = refuse_change, __metatable = read_only({})})
guarded[env], guarded[library_env] = true, true
known._G = env

-- What comes back is read by Python, where no code of the script may run any more.
local function without_metatables(value, depth)
  if type(value) ~= 'table' or guarded[value] or depth > python.depth_max then return value end
  setmetatable(value, nil)
  for _, member in next, value do without_metatables(member, depth + 1) end
  return value
end

local is_done = {}  -- what `work` yields with a value; a pause has none

function work(body, keys, arguments)
  while true do
    body, keys, arguments = yield(is_done, without_metatables(body(keys, arguments), 0))
  end
end

-- The error that ended the script, and the line of the script where that was.
local function failure(raised)
  local line = rawequal(raised, noted_error) and noted_line or line_in(worker)
  if type(raised) ~= 'table' then return 'ERR ' .. tostring(raised), line end
  if raised[of_library] then
    return 'ERR ' .. source .. ':' .. line .. ': ' .. raised[of_library], line
  end
  return type(raised.err) == 'string' and raised.err or 'ERR unknown error', line
end

-- Whether a short array has nothing but texts and numbers, which Python can take one by one.
local function is_plain(value)
  if gcinfo() > 4096 and add_guards then return false end  -- see `sent`
  local size = 0
  for key, member in next, value do
    local kind = type(member)
    size = size + 1
    if type(key) ~= 'number' or kind ~= 'string' and kind ~= 'number' then return false end
  end
  return size == #value and size <= many
end

-- Whether a script has left nothing that another one could see.
local function is_clean()
  for place = 1, #proxies do
    if next(proxies[place]) ~= nil then return false end
  end
  rawset(env, 'KEYS', nil)
  rawset(env, 'ARGV', nil)
  return next(env) == nil and next(library_env) == nil and not has_coroutines
end

-- What Python is told: of a script that makes a pause, nothing.
local function settled(is_alive, mark, value)
  if is_alive and mark ~= is_done then return python.PAUSED end
  if not is_clean() then python.spoil() end
  if not is_alive then
    local text, line = failure(mark)
    worker = nil
    return python.FAILED, text, line
  end
  if type(value) == 'table' and is_plain(value) then
    return python.PLAIN, unpack(value)
  end
  return python.DONE, value
end

local function begin(body, keys, arguments)
  is_over, noted_error, noted_line = false, nil, nil
  if not worker then
    worker = create(work)
    sethook(worker, count, '', tick)
  end
  return settled(resume(worker, body, keys, arguments))
end

-- KEYS and ARGV, from one list of both.
local function divided(key_count, ...)
  local all = ...
  if type(all) ~= 'table' then all = {...} end
  if add_guards and #all <= many then return {unpack(all, 1, key_count)}, {unpack(all, key_count + 1)} end
  local keys, arguments = {}, {}
  for place = 1, key_count do keys[place] = all[place] end
  for place = key_count + 1, #all do arguments[place - key_count] = all[place] end
  return keys, arguments
end

local function run_script(body, ...)
  local keys, arguments = divided(...)
  rawset(env, 'KEYS', keys)
  rawset(env, 'ARGV', arguments)
  source = 'user_script'
  return begin(body)
end

local function load_library(code)
  source = 'user_function'
  bodies = {}
  library_meta.__index = registering
  code()
  library_meta.__index = known
end

local function run_library(code)
  return begin(function() load_library(code) end)
end

local function run_function(code, name, ...)
  return begin(function(...)
    load_library(code)
    return bodies[name](...)
  end, divided(...))
end

local function go_on()
  return settled(resume(worker))
end

local function prepare(code, is_library)
  return setfenv(loadstring(code), is_library and library_env or env)
end

-- Scripts load only the source text of Lua 5.1, because neither Lua verifies bytecode. LuaJIT's own
-- `loadstring` also takes a reader function, and literals such as 1LL that create FFI objects.
if add_guards then
  local load_text, check_syntax = known.loadstring, offered(python.check_syntax)

  function known.loadstring(text, name)
    if type(text) == 'number' then text = tostring(text) end
    if type(text) ~= 'string' then
      error("bad argument #1 to 'loadstring' (string expected, got " .. type(text) .. ')', 2)
    end
    if is_jit and text:byte() ~= 27 then  -- `load_text` rejects bytecode
      local message = check_syntax(text, name == nil and text or tostring(name))
      if message then return nil, message end
    end
    return load_text(text, name)
  end

  function known.load()
    error('load is not supported, use loadstring', 2)
  end
end

return prepare, run_script, run_library, run_function, go_on
"""
