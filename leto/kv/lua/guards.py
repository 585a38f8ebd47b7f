"""Lua wrappers for the built-ins that are written in C and can run for an unbounded time.

Lua counts no steps inside a C function, and cannot interrupt one. Some of these functions also
crash the process when their arguments are extreme.

Each guard replaces one such function, and calls the original when that is safe. Otherwise it
rejects the call, or does the work in Lua, where steps are counted. Results and errors match Lua
5.1, except that Lua loses the line number of a tail call to a guard (`return string.find(...)`).

The other built-ins take time in proportion to the script's memory. `prelude` limits those by
checking the clock.
"""

from typing import Final

GUARDS: Final = rb"""
local patterns, script, memory_bytes_max = ...
local error, gcinfo, getinfo, pcall, select = error, gcinfo, debug.getinfo, pcall, select
local tonumber, type, unpack, xpcall = tonumber, type, unpack, xpcall
local find, gmatch, gsub, match = string.find, string.gmatch, string.gsub, string.match
local rep, sub, modf = string.rep, string.sub, math.modf
local insert, remove, sort = table.insert, table.remove, table.sort
local in_lua, charge, look_at_clock = patterns.in_lua, script.charge, script.look_at_clock

-- Errors. Lua names the function as its caller does, and adds the caller's line.

local function raise_for_caller(name, message)
  local guard, caller = getinfo(3, 'n'), getinfo(4, 'Sl')
  local is_tail_call = caller and caller.what == 'tail'
  local number, reason = match(message, "^bad argument #(%d+) to '[^']*' (.*)")
  if number then
    name = guard.name or is_tail_call and name or '?'
    number = guard.namewhat == 'method' and number - 1 or number
    message = number == 0 and "calling '" .. name .. "' on bad self " .. reason
      or 'bad argument #' .. number .. " to '" .. name .. "' " .. reason
  end
  if is_tail_call then error(script.place() .. message, 0) end
  error(message, 4)
end

-- Takes what `pcall` returns for an original. A guard must not call this function in a tail call.
local function checked(name, is_done, ...)
  if is_done then return ... end
  if ... == 'not enough memory' then error(..., 0) end
  raise_for_caller(name, ...)
end

-- Like `pcall`, for a function that may call the script's code.
local function protected(work, ...)
  local values, count = {...}, select('#', ...)
  return xpcall(function() return work(unpack(values, 1, count)) end, script.note_line)
end

-- Like `checked`, for what `protected` returns. Errors of the script's own code pass unchanged.
local function passed(name, is_done, ...)
  if is_done then return ... end
  local own = type((...)) == 'string' and match(..., '^guards:%d+: (.*)')
  if not own then error(..., 0) end
  if find(own, '^attempt to compare') then error(own, 0) end  -- `sort` names no line
  raise_for_caller(name, own)
end

-- Arguments as C reads them; nil if C refuses them.

local function text_of(value)
  return type(value) == 'string' and value or type(value) == 'number' and value .. '' or nil
end

local function int_of(value, default)
  if value == nil then return default end
  local number = tonumber(value)
  if not number then return nil end
  if not (-2^63 <= number and number < 2^63) then return 0 end
  return (modf(number) % 2^32 + 2^31) % 2^32 - 2^31
end

-- Patterns.

local QUICK_WORK = 1e6  -- in the units of `patterns`
local HEAD_BYTES = 64  -- C looks for a text of this length in linear time
local KEPT_BYTES_MAX = 16384  -- of the patterns in the two tables below
local quick_sizes, plans, kept_bytes = {}, {}, 0

local function keep(kept, pattern, value, size_bytes)
  kept_bytes = kept_bytes + size_bytes
  if kept_bytes > KEPT_BYTES_MAX then
    quick_sizes, plans, kept_bytes = {}, {}, 0
  else
    kept[pattern] = value
  end
  return value
end

-- Up to which size of the subject a pattern is quick, whatever the pattern's characters mean.
-- The start and the repetitions can divide a subject in at most (size + parts) ^ parts / parts! ways.
local function quick_size_of(pattern)
  if type(pattern) ~= 'string' or #pattern > 1000 then return -1 end
  local parts = 1 + select(2, gsub(pattern, '[?*+-]', '')) + select(2, gsub(pattern, '%%[b%d]', ''))
  if parts > 12 then return keep(quick_sizes, pattern, -1, #pattern + 10) end
  if parts == 1 and #pattern <= 16 then return keep(quick_sizes, pattern, memory_bytes_max, 26) end
  local ways = QUICK_WORK / (#pattern + 1)
  for factor = 2, parts do ways = ways * factor end
  return keep(quick_sizes, pattern, ways ^ (1 / parts) - parts, #pattern + 10)
end

-- The plan of a pattern, if the matcher in Lua must do the search.
local function plan_for_lua(subject, pattern, is_forced)
  look_at_clock()
  local plan = plans[pattern] or keep(plans, pattern, patterns.plan_of(pattern), 10 * #pattern + 10)
  local work = patterns.work_in_c(plan, #subject)
  if is_forced or not work then return plan end
  local size = plan.is_linear and #pattern <= HEAD_BYTES and memory_bytes_max or work <= QUICK_WORK and #subject
  if size and size > (quick_sizes[pattern] or size) then quick_sizes[pattern] = size end
  return nil
end

local function find_text(subject, text, at)
  local head = sub(text, 1, HEAD_BYTES)
  while true do
    at = find(subject, head, at, true)
    if not at or at + #text - 1 > #subject then return nil end
    local size = 2 * HEAD_BYTES  -- most places differ early
    while sub(subject, at, at + (size < #text and size or #text) - 1) == sub(text, 1, size) do
      if size >= #text then return at, at + #text - 1 end
      charge(size / 8)
      size = 8 * size
    end
    at = at + 1
  end
end

-- The function in Lua that must do a `find` or `match`, and its arguments; nothing if C may do the search.
local function search_in_lua(name, subject, pattern, start, is_plain)
  subject, pattern = text_of(subject), text_of(pattern)
  if not subject or not pattern or start ~= nil and not tonumber(start) then return end
  local work, wanted = find_text, pattern
  if name == 'find' and (is_plain or not find(pattern, '^%Z-[%^$*+?.([%%-]')) then
    if #pattern <= HEAD_BYTES then return end
    look_at_clock()
    if #subject * #pattern <= 2e9 then return end  -- C compares many bytes at once
  else
    work, wanted = in_lua[name], plan_for_lua(subject, pattern)
  end
  if wanted then return work, subject, wanted, find(subject, '', start, true) or #subject + 1 end
end

for name, original in next, {find = find, match = match} do
  string[name] = function(...)
    local subject, pattern = ...
    if type(subject) ~= 'string' or #subject > (quick_sizes[pattern] or quick_size_of(pattern)) then
      local work, text, wanted, start = search_in_lua(name, ...)
      if work then return select(1, passed(name, protected(work, text, wanted, start))) end
    end
    return select(1, checked(name, pcall(original, ...)))
  end
end

function string.gmatch(...)
  local subject, pattern = ...
  subject, pattern = text_of(subject), text_of(pattern)
  if pattern and sub(pattern, 1, 1) == '^' then pattern = '%' .. pattern end  -- is not an anchor here
  if subject and pattern and #subject > (quick_sizes[pattern] or quick_size_of(pattern)) then
    local plan = plan_for_lua(subject, pattern)
    local following = plan and in_lua.gmatch(subject, plan)
    if following and plan.is_sound then return following end
    if following then
      return function() return select(1, passed('gmatch', xpcall(following, script.note_line))) end
    end
  end
  return select(1, checked('gmatch', pcall(gmatch, ...)))
end

string.gfind = string.gmatch

function string.gsub(...)
  local subject, pattern, replacement, count_max = ...
  local kind = type(replacement)
  local is_text = kind == 'string' or kind == 'number'
  subject, pattern = text_of(subject), text_of(pattern)
  if subject and pattern and (is_text or kind == 'function' or kind == 'table') then
    -- C reads the replacement for each match, even if the replacement adds nothing to the result.
    local reading = kind == 'string' and #subject * #replacement or 0
    if reading > QUICK_WORK or #subject > (quick_sizes[pattern] or quick_size_of(pattern)) then
      local is_forced = reading > patterns.allowance(#subject) and find(replacement, '%', 1, true)
      count_max = int_of(count_max, #subject + 1)
      local plan = count_max and plan_for_lua(subject, pattern, is_forced)
      if plan then
        return select(1, passed('gsub', protected(in_lua.gsub, subject, plan, replacement, count_max)))
      end
    end
    if not is_text then return select(1, passed('gsub', protected(gsub, ...))) end
  end
  return select(1, checked('gsub', pcall(gsub, ...)))
end

-- Strings. C copies one byte at a time, and repeats even an empty string. `..` copies whole strings.

function string.rep(...)
  local text, count = ...
  text, count = text_of(text), int_of(count)
  if not text or not count or count * (#text + 1) < 65536 then
    return select(1, checked('rep', pcall(rep, ...)))
  end
  if #text == 0 then return '' end
  if 2 * count * #text > memory_bytes_max then error('not enough memory', 0) end  -- Lua needs a copy
  look_at_clock()
  local a = rep(text, count / 16)
  return a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. rep(text, count % 16)
end

-- Tables. The length of a table with gaps may be far greater than the number of its values.

local QUICK_MOVES = 10000
local MOVES_MAX = memory_bytes_max / 16  -- as many values as a script can have

local function allow_moves(count)
  if count > MOVES_MAX then charge(10 * count) end  -- more steps than a script may take
  if count > QUICK_MOVES then look_at_clock() end
end

function table.insert(...)
  local values, place = ...
  if type(values) == 'table' then
    if select('#', ...) == 2 then return insert(values, place) end
    allow_moves(#values - (int_of(place) or #values))
  end
  return select(1, checked('insert', pcall(insert, ...)))
end

function table.remove(...)
  local values, place = ...
  if type(values) == 'table' then
    if place == nil then return remove(values) end
    place = int_of(place)
    if place and place >= 1 then allow_moves(#values - place) end
  end
  return select(1, checked('remove', pcall(remove, ...)))
end

local function is_less(left, right) return left < right end

-- At worst, `sort` compares each value with each other one, and a string may fill the memory.
function table.sort(...)
  local values, order = ...
  if type(values) ~= 'table' or order ~= nil and type(order) ~= 'function' then
    return select(1, checked('sort', pcall(sort, ...)))
  end
  if #values > 10 then look_at_clock() end
  if #values * #values * gcinfo() > 1e7 then
    local original = order
    if not order then
      order = is_less
    elseif getinfo(order, 'S').what == 'C' then
      order = function(left, right) return original(left, right) end
    end
  end
  return select(1, passed('sort', protected(sort, values, order)))
end

local UNPACKED_MAX = 8000

-- C ends the process if the number of values does not fit in 32 bits.
function _G.unpack(...)
  local values, first, last = ...
  if type(values) == 'table' then
    if first == nil and last == nil and #values < UNPACKED_MAX / 2 then return unpack(values) end
    first, last = int_of(first, 1), int_of(last, #values)
    if first and last and last - first >= UNPACKED_MAX then
      checked('unpack', false, 'too many results to unpack')
    end
  end
  return select(1, checked('unpack', pcall(unpack, ...)))
end
"""
