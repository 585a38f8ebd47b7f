-- Adjustments for LuaJIT, the engine for scripts that read many long and nearly identical strings.
--
-- This code runs before `prelude.lua`, and makes LuaJIT keep the sandbox's invariants:
--   1. The JIT compiler is off, because machine code does not count steps.
--   2. A script cannot observe a memory address.
--   3. A script cannot observe LuaJIT's order of keys, which differs from that of Lua 5.1, and
--      between processes.
--   4. Recursion cannot overflow the C stack.

local reject_dialect = ...
local error, next, select, type = error, next, select, type
local format, gmatch = string.format, string.gmatch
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

local function abort()
  reject_dialect()
  error('aborted', 0)
end

-- LuaJIT also reads `0b101` and a minus sign in any base, and its `log` takes a base.
local tonumber, log, find = tonumber, math.log, string.find

function math.log(number) return (log(number)) end

function _G.tonumber(...)
  local text, base = ...
  local number = tonumber(...)
  if number and type(text) == 'string' then
    local is_decimal = base == nil or tonumber(base) == 10
    if find(text, is_decimal and '^%s*[-+]?0[bB]' or '^%s*%-') then abort() end
  end
  return number
end

function string.format(template, ...)
  local values, index = {...}, 0
  for conversion in gmatch(template, '%%[-+ #.%d]*(.)') do
    if conversion == 'p' then error("invalid option '%p' to 'format'", 2) end
    if conversion == 'q' then abort() end  -- it writes other escapes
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

-- Do what `next` does, if Lua 5.1 would return the same key. That is so in an array, and in a table
-- with one key. Otherwise the script is discarded, even if it catches the error.
local function ordered_next(values, key)
  local next_key, value = next(values, key)
  local is_certain
  if key == nil then
    is_certain = next_key == nil or next_key == 1 or next(values, next_key) == nil
  elseif type(key) == 'number' then
    is_certain = next_key == nil or next_key == key + 1
  else
    local first_key = next(values)
    is_certain = next_key == nil and (first_key == nil or first_key == key)
  end
  if not is_certain then abort() end
  if next_key == nil then return nil end
  return next_key, value
end

function table.foreach(values, visit)
  for key, value in ordered_next, values do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

return ordered_next
