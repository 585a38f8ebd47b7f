"""The LuaJIT fallback, for scripts that read many long and nearly identical strings.

Lua 5.1 hashes at most 32 characters of a string, so creating many such strings takes quadratic
time. (Redis has patched its copy of Lua.) LuaJIT implements the same language, and hashes all
characters when strings collide. A script that causes too many collisions in Lua 5.1 is stopped,
rolled back, and run again in LuaJIT. All other scripts use Lua 5.1, whose error messages and key
order are closer to Redis's.

The Lua code here runs before `prelude`, and makes LuaJIT keep the sandbox's invariants:

1. The JIT compiler is off, because machine code does not count steps.
2. A script cannot observe a memory address.
3. A script iterates over table keys in ascending order. LuaJIT's own order differs between
   processes.
"""

from typing import Final

JIT_PRELUDE: Final = rb"""
local error, next, rawget, select, type = error, next, rawget, select, type
local format, gmatch, sort = string.format, string.gmatch, table.sort
local running, sethook = coroutine.running, debug.sethook

jit.off()
jit, bit, table.move, coroutine.isyieldable = nil
string.gfind, math.mod = string.gmatch, math.fmod

-- LuaJIT has one hook for all coroutines. The prelude's code outside of coroutines must not be stopped.
function debug.sethook(...)
  local hook, mask, steps = select(-3, ...)
  sethook(function() if running() then hook() end end, mask, steps)
end

function string.format(form, ...)
  local values, place = {...}, 0
  for conversion in gmatch(form, '%%[-+ #.%d]*(.)') do
    if conversion == 'p' then error("invalid option '%p' to 'format'", 2) end
    if conversion ~= '%' then
      place = place + 1
      local kind = type(values[place])
      if kind ~= 'string' and kind ~= 'number' then
        error(format("bad argument #%d to 'format' (string expected, got %s)", place + 1, kind), 2)
      end
    end
  end
  return format(form, ...)
end

-- The keys of a table in order, and the place of each. `current` is among them even if it was removed.
local function order_of(values, current)
  local found = {number = {}, string = {}, other = {}}
  local function add(key)
    local list = found[type(key)] or found.other
    if type(key) ~= 'boolean' then list[#list + 1] = key end
  end
  for key in next, values do add(key) end
  if current ~= nil and rawget(values, current) == nil then add(current) end
  sort(found.number)
  sort(found.string)
  local keys, places = {}, {}
  for _, list in ipairs({found.other, found.number, found.string, {false, true}}) do
    for place = 1, #list do
      keys[#keys + 1] = list[place]
      places[list[place]] = #keys
    end
  end
  return {keys = keys, places = places}
end

local orders = setmetatable({}, {__mode = 'k'})

local function ordered_next(values, key)
  local order = orders[values]
  if not order or not order.places[key] then
    order = order_of(values, key)
    orders[values] = order
  end
  local keys = order.keys
  for place = (order.places[key] or 0) + 1, #keys do
    local value = rawget(values, keys[place])
    if value ~= nil then return keys[place], value end
  end
  return nil
end

function table.foreach(values, visit)
  for key, value in ordered_next, values do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

return ordered_next
"""
