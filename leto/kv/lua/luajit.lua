-- Adjustments for LuaJIT, the engine for scripts that read many long and nearly identical strings.
--
-- This code runs before `prelude.lua`, and makes LuaJIT keep the sandbox's invariants:
--   1. The JIT compiler is off, because machine code does not count steps.
--   2. A script cannot observe a memory address.
--   3. A script iterates over table keys in ascending order. LuaJIT's own order differs between
--      processes.
--   4. Recursion cannot overflow the C stack.

local error, next, rawget, select, type = error, next, rawget, select, type
local format, gmatch, sort = string.format, string.gmatch, table.sort
local running, sethook = coroutine.running, debug.sethook

jit.off()
jit, bit, table.move, coroutine.isyieldable = nil
string.gfind, math.mod = string.gmatch, math.fmod

-- LuaJIT has one hook for all coroutines. It must not stop the prelude's code outside of them.
function debug.sethook(...)
  local hook, mask, steps = select(-3, ...)
  sethook(function() if running() then hook() end end, mask, steps)
end

-- Unlike Lua 5.1, LuaJIT does not limit nested calls from C to Lua. Each such call is inside one of
-- these two functions, because `guards.lua` runs `gsub` and `sort` in an `xpcall`.
local C_CALLS_MAX = 200  -- as in Lua 5.1
local pcall, c_calls = pcall, 0

local function end_c_call(ok, ...)
  c_calls = c_calls - 1
  if not ok then error(..., 0) end
  return ...
end

local function limit_nesting(original)
  return function(...)
    if c_calls >= C_CALLS_MAX then return false, 'C stack overflow' end
    c_calls = c_calls + 1
    return end_c_call(pcall(original, ...))
  end
end

xpcall, coroutine.resume = limit_nesting(xpcall), limit_nesting(coroutine.resume)

-- The steps of the functions below count in full, so that they also limit their work in C.

function string.format(template, ...)
  local values, index = {...}, 0
  for conversion in gmatch(template, '%%[-+ #.%d]*(.)') do
    if conversion == 'p' then error("invalid option '%p' to 'format'", 2) end
    if conversion ~= '%' then
      index = index + 1
      local kind = type(values[index])
      if kind ~= 'string' and kind ~= 'number' then
        error(format("bad argument #%d to 'format' (string expected, got %s)", index + 1, kind), 2)
      end
    end
  end
  return format(template, ...)
end

-- Return a table's sorted keys and the index of each. Include `current` even if it was removed.
local function sort_keys(values, current)
  local by_type = {number = {}, string = {}, other = {}}
  local function add(key)
    local list = by_type[type(key)] or by_type.other
    if type(key) ~= 'boolean' then list[#list + 1] = key end
  end
  for key in next, values do add(key) end
  if current ~= nil and rawget(values, current) == nil then add(current) end
  sort(by_type.number)
  sort(by_type.string)
  local keys, indexes = {}, {}
  for _, list in ipairs({by_type.other, by_type.number, by_type.string, {false, true}}) do
    for index = 1, #list do
      keys[#keys + 1] = list[index]
      indexes[list[index]] = #keys
    end
  end
  return {keys = keys, indexes = indexes}
end

local orders = setmetatable({}, {__mode = 'k'})

local function ordered_next(values, key)
  local order = orders[values]
  if not order or not order.indexes[key] then
    order = sort_keys(values, key)
    orders[values] = order
  end
  local keys = order.keys
  for index = (order.indexes[key] or 0) + 1, #keys do
    local value = rawget(values, keys[index])
    if value ~= nil then return keys[index], value end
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
