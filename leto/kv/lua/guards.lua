-- Wrappers for the built-ins that are written in C and can run for an unbounded time.
--
-- Lua counts no steps inside a C function, and cannot interrupt one. Some of these functions also
-- crash the process when their arguments are extreme.
--
-- Each guard replaces one such function, and calls the original when that is safe. Otherwise it
-- rejects the call, or does the work in Lua, where steps are counted. Results and errors match Lua
-- 5.1, except that Lua loses the line number of a tail call to a guard (`return string.find(...)`).
--
-- The other built-ins take time in proportion to the script's memory. `prelude.lua` limits those by
-- checking the clock.

local patterns, script, memory_bytes_max = ...
local error, gcinfo, getinfo, pcall, select = error, gcinfo, debug.getinfo, pcall, select
local tonumber, type, unpack, xpcall = tonumber, type, unpack, xpcall
local find, gmatch, gsub, match = string.find, string.gmatch, string.gsub, string.match
local rep, sub, min, modf = string.rep, string.sub, math.min, math.modf
local insert, remove, sort = table.insert, table.remove, table.sort
local in_lua, charge, check_clock = patterns.in_lua, script.charge, script.check_clock

-- Errors. Like Lua, name the function as its caller does, and add the caller's line.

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
  if is_tail_call then error(script.location() .. message, 0) end
  error(message, 4)
end

-- Return the results of `pcall` on a built-in, or raise its error. Never use it in a tail call.
local function check_pcall(name, ok, ...)
  if ok then return ... end
  if ... == 'not enough memory' then error(..., 0) end
  raise_for_caller(name, ...)
end

-- Like `pcall`, for a function that may call the script's code.
local function protected_call(fn, ...)
  local values, count = {...}, select('#', ...)
  return xpcall(function() return fn(unpack(values, 1, count)) end, script.save_line)
end

-- Like `check_pcall`, for `protected_call`. Errors from the script's own code pass unchanged.
local function check_xpcall(name, ok, ...)
  if ok then return ... end
  local reason = type((...)) == 'string' and match(..., '^guards:%d+: (.*)')
  if not reason then error(..., 0) end
  if find(reason, '^attempt to compare') then error(reason, 0) end  -- `sort` reports no line
  raise_for_caller(name, reason)
end

-- Argument conversions as in Lua 5.1's C API. They return nil for an invalid argument. A guard must
-- pass on the integer that it has checked, because LuaJIT converts huge numbers differently.

local function to_string(value)
  return type(value) == 'string' and value or type(value) == 'number' and value .. '' or nil
end

local function to_int(value, default)
  if value == nil then return default end
  local number = tonumber(value)
  if not number then return nil end
  if not (-2^63 <= number and number < 2^63) then return 0 end
  return (modf(number) % 2^32 + 2^31) % 2^32 - 2^31
end

-- Patterns.

local CHEAP_WORK = 1e6  -- in the units of `patterns.lua`
local PREFIX_BYTES = 64  -- C finds a plain string of this length in linear time
local CACHE_BYTES_MAX = 16384  -- for the patterns in the two caches below
local cheap_sizes, plans, cache_bytes = {}, {}, 0

local function store(cache, pattern, value, size_bytes)
  cache_bytes = cache_bytes + size_bytes
  if cache_bytes > CACHE_BYTES_MAX then
    cheap_sizes, plans, cache_bytes = {}, {}, 0
  else
    cache[pattern] = value
  end
  return value
end

-- Return the subject size up to which a pattern is cheap, judging only by its special characters.
-- The start and the repetitions can split a subject in (size + parts) ^ parts / parts! ways.
local function cheap_size_of(pattern)
  if type(pattern) ~= 'string' or #pattern > 1000 then return -1 end
  local parts = 1 + select(2, gsub(pattern, '[?*+-]', ''))
    + select(2, gsub(pattern, '%%[b%d]', ''))
  if parts > 12 then return store(cheap_sizes, pattern, -1, #pattern + 10) end
  if parts == 1 and #pattern <= 16 then return store(cheap_sizes, pattern, memory_bytes_max, 26) end
  local ways = CHEAP_WORK / (#pattern + 1)
  for factor = 2, parts do ways = ways * factor end
  return store(cheap_sizes, pattern, ways ^ (1 / parts) - parts, #pattern + 10)
end

-- Return the pattern's plan if the Lua matcher must do the search, or nil if C may do it.
local function plan_for_lua(subject, pattern, is_forced)
  check_clock()
  local plan = plans[pattern]
    or store(plans, pattern, patterns.compile(pattern), 10 * #pattern + 10)
  local work = patterns.work_in_c(plan, #subject)
  if is_forced or not work then return plan end
  local size = plan.is_linear and #pattern <= PREFIX_BYTES and memory_bytes_max
    or work <= CHEAP_WORK and #subject
  if size and size > (cheap_sizes[pattern] or size) then cheap_sizes[pattern] = size end
  return nil
end

local function find_plain(subject, text, position)
  local prefix = sub(text, 1, PREFIX_BYTES)
  while true do
    position = find(subject, prefix, position, true)
    if not position or position + #text - 1 > #subject then return nil end
    local size = 2 * PREFIX_BYTES  -- most candidates differ early
    while sub(subject, position, position + min(size, #text) - 1) == sub(text, 1, size) do
      if size >= #text then return position, position + #text - 1 end
      charge(size / 8)
      size = 8 * size
    end
    position = position + 1
  end
end

-- Return the Lua function for a `find` or `match` and its arguments, or nothing if C may search.
local function choose_search(name, subject, pattern, start, is_plain)
  subject, pattern = to_string(subject), to_string(pattern)
  if not subject or not pattern or start ~= nil and not tonumber(start) then return end
  local search, needle = find_plain, pattern
  if name == 'find' and (is_plain or not find(pattern, '^%Z-[%^$*+?.([%%-]')) then
    if #pattern <= PREFIX_BYTES then return end
    check_clock()
    if #subject * #pattern <= 2e9 then return end  -- C compares many bytes at once
  else
    search, needle = in_lua[name], plan_for_lua(subject, pattern)
  end
  if needle then return search, subject, needle, find(subject, '', start, true) or #subject + 1 end
end

for name, original in next, {find = find, match = match} do
  string[name] = function(...)
    local subject, pattern = ...
    if type(subject) ~= 'string' or #subject > (cheap_sizes[pattern] or cheap_size_of(pattern)) then
      local search, text, needle, start = choose_search(name, ...)
      if search then
        return select(1, check_xpcall(name, protected_call(search, text, needle, start)))
      end
    end
    return select(1, check_pcall(name, pcall(original, ...)))
  end
end

function string.gmatch(...)
  local subject, pattern = ...
  subject, pattern = to_string(subject), to_string(pattern)
  -- In `gmatch`, '^' is not an anchor.
  if pattern and sub(pattern, 1, 1) == '^' then pattern = '%' .. pattern end
  if subject and pattern and #subject > (cheap_sizes[pattern] or cheap_size_of(pattern)) then
    local plan = plan_for_lua(subject, pattern)
    local iterator = plan and in_lua.gmatch(subject, plan)
    if iterator and plan.is_valid then return iterator end
    if iterator then
      return function()
        return select(1, check_xpcall('gmatch', xpcall(iterator, script.save_line)))
      end
    end
  end
  return select(1, check_pcall('gmatch', pcall(gmatch, ...)))
end

string.gfind = string.gmatch

-- Return the plan for a `gsub` that the Lua matcher must do, or nil if C may do it.
local function plan_for_gsub(subject, pattern, replacement)
  -- C scans the replacement for each match, even if it adds nothing to the result.
  local scan_work = type(replacement) == 'string' and #subject * #replacement or 0
  if scan_work <= CHEAP_WORK and #subject <= (cheap_sizes[pattern] or cheap_size_of(pattern)) then
    return nil
  end
  local is_forced = scan_work > patterns.work_limit(#subject) and find(replacement, '%', 1, true)
  return plan_for_lua(subject, pattern, is_forced)
end

function string.gsub(...)
  local subject, pattern, replacement, count_max = ...
  local kind = type(replacement)
  local may_run_script = kind == 'function' or kind == 'table'
  subject, pattern = to_string(subject), to_string(pattern)
  if subject and pattern and (may_run_script or kind == 'string' or kind == 'number') then
    local plan = plan_for_gsub(subject, pattern, replacement)
    count_max = plan and to_int(count_max, #subject + 1)
    if count_max then
      return select(1, check_xpcall('gsub',
        protected_call(in_lua.gsub, subject, plan, replacement, count_max)))
    end
    if may_run_script then return select(1, check_xpcall('gsub', protected_call(gsub, ...))) end
  end
  return select(1, check_pcall('gsub', pcall(gsub, ...)))
end

-- Strings. C copies one byte at a time, and even repeats an empty string. `..` is much faster.

function string.rep(...)
  local text, count = ...
  text, count = to_string(text), to_int(count)
  if not text or not count then return select(1, check_pcall('rep', pcall(rep, ...))) end
  if count * (#text + 1) < 65536 then return rep(text, count) end
  if #text == 0 then return '' end
  -- `..` builds the result in a buffer, and then copies it.
  if 2 * count * #text > memory_bytes_max then error('not enough memory', 0) end
  check_clock()
  local a = rep(text, count / 16)
  return a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a .. a
    .. rep(text, count % 16)
end

-- Tables. The length of a table with gaps can be far greater than its number of values.

local CHEAP_MOVES = 10000
local MOVES_MAX = memory_bytes_max / 16  -- the most values that fit in a script's memory

local function check_moves(count)
  if count > MOVES_MAX then charge(10 * count) end  -- exceeds the step limit
  if count > CHEAP_MOVES then check_clock() end
end

local state = {has_called_insert = false}  -- for the prelude

function table.insert(...)
  local values, position, value = ...
  state.has_called_insert = true
  if type(values) == 'table' then
    if select('#', ...) == 2 then return insert(values, position) end
    position = select('#', ...) == 3 and to_int(position)
    if position then
      check_moves(#values - position)
      return insert(values, position, value)
    end
  end
  return select(1, check_pcall('insert', pcall(insert, ...)))
end

function table.remove(...)
  local values, position = ...
  if type(values) == 'table' then
    if position == nil then return remove(values) end
    position = to_int(position)
    if position then
      if position >= 1 then check_moves(#values - position) end
      return remove(values, position)
    end
  end
  return select(1, check_pcall('remove', pcall(remove, ...)))
end

local function is_less(left, right) return left < right end

-- In the worst case, `sort` compares all pairs of values, and each may be a huge string.
function table.sort(...)
  local values, compare = ...
  if type(values) ~= 'table' or compare ~= nil and type(compare) ~= 'function' then
    return select(1, check_pcall('sort', pcall(sort, ...)))
  end
  if #values > 10 then check_clock() end
  if #values * #values * gcinfo() > 1e7 then
    local original = compare
    if not compare then
      compare = is_less
    elseif getinfo(compare, 'S').what == 'C' then
      compare = function(left, right) return original(left, right) end
    end
  end
  return select(1, check_xpcall('sort', protected_call(sort, values, compare)))
end

local UNPACKED_MAX = 8000

-- C crashes if the number of values does not fit in 32 bits.
function _G.unpack(...)
  local values, first, last = ...
  if type(values) == 'table' then
    if first == nil and last == nil and #values < UNPACKED_MAX / 2 then return unpack(values) end
    local arg_count = select('#', ...)
    first, last = to_int(first, 1), to_int(last, #values)
    if first and last then
      -- The arguments share the C stack with the results, so pass no more than the script has.
      if last - first + arg_count >= UNPACKED_MAX then
        check_pcall('unpack', false, 'too many results to unpack')
      end
      if arg_count == 1 then return unpack(values) end
      if arg_count == 2 then return unpack(values, first) end
      return unpack(values, first, last)
    end
  end
  return select(1, check_pcall('unpack', pcall(unpack, ...)))
end

return state
