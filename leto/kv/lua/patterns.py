"""A Lua pattern matcher written in Lua, for searches that are too expensive for the built-in one.

The built-in matcher is written in C. It counts no steps, cannot be interrupted, and can take
exponential time. The code here computes an upper bound on its work, and provides a second matcher
whose steps are counted like those of a script. `guards` validates the arguments and chooses between
the two. Both give the results and errors of Lua 5.1.

One unit of work is one inspection of a pattern character, and takes one to five nanoseconds.
"""

from typing import Final

PATTERNS: Final = rb"""
local byte, char, find, gsub, sub = string.byte, string.char, string.find, string.gsub, string.sub
local concat, match = table.concat, string.match
local error, select, setmetatable, type, unpack = error, select, setmetatable, type, unpack

local CAPTURES_MAX = 32
local ITEMS_IN_C_MAX = 200  -- C calls itself for an item, and does not check its stack

local LINEAR_WORK = 40  -- for each character of the subject

-- The work that one call of C may do: about 0.1 s, and some looks at each character.
local function allowance(size) return 5e7 + LINEAR_WORK * size end

-- A pattern is a list of items. The `kind` of an item is one of:
--   '1', '?', '*', '+', '-'   characters of a `class`, repeated in this way
--   '(', ')', '()'            the start, the end or the position of the capture `number`
--   '%1', '%b', '%f', '$'     what a pattern means by these
--   'error'                   a mistake, which Lua reports only if the search gets this far

-- Whether a byte is in a class. Lua's matcher decides, once for each byte.
local members_meta = {__index = function(members, code)
  members[code] = find(char(code), members.class) ~= nil
  return members[code]
end}

local function item_of(kind, class)
  if #class == 1 and class ~= '.' and find(class, '%W') then class = '%' .. class end
  return {kind = kind, class = class, members = setmetatable({class = class}, members_meta)}
end

local function mistake(message) return {kind = 'error', message = message} end

-- The item of the class that starts at `at`, and the place behind the class.
local function read_class(pattern, at, kind)
  local first, last = sub(pattern, at, at), at
  if first == '%' then
    last = at + 1
    if last > #pattern then return mistake("malformed pattern (ends with '%')") end
  elseif first == '[' then
    last = sub(pattern, at + 1, at + 1) == '^' and at + 2 or at + 1
    repeat  -- the first character of a set may be ']'
      last = last + (sub(pattern, last, last) == '%' and 2 or 1)
      if last > #pattern then return mistake("malformed pattern (missing ']')") end
    until sub(pattern, last, last) == ']'
  end
  local class, mark = sub(pattern, at, last), sub(pattern, last + 1, last + 1)
  if not kind and find(mark, '[?*+-]') then return item_of(mark, class), last + 2 end
  return item_of(kind or '1', class), last + 1
end

-- The item that starts at `at`, and the place behind the item. `captures` has the state of each capture.
local function read_item(pattern, at, captures)
  local first, two = sub(pattern, at, at), sub(pattern, at, at + 1)
  if first == '(' then
    if #captures == CAPTURES_MAX then return mistake('too many captures') end
    local kind = two == '()' and two or first
    captures[#captures + 1] = kind
    return {kind = kind, number = #captures}, at + #kind
  elseif first == ')' then
    for number = #captures, 1, -1 do
      if captures[number] == '(' then
        captures[number] = ')'
        return {kind = ')', number = number}, at + 1
      end
    end
    return mistake('invalid pattern capture')
  elseif two == '$' then
    return {kind = '$'}, at + 1
  elseif two == '%b' then
    if at + 3 > #pattern then return mistake('unbalanced pattern') end
    return {kind = '%b', opening = byte(pattern, at + 2), closing = byte(pattern, at + 3)}, at + 4
  elseif two == '%f' then
    if sub(pattern, at + 2, at + 2) == '[' then return read_class(pattern, at + 2, '%f') end
    return mistake("missing '[' after '%f' in pattern")
  elseif find(two, '^%%%d') then
    local number = byte(two, 2) - byte('0')
    if (captures[number] or '(') == '(' then return mistake('invalid capture index') end
    return {kind = '%1', number = number}, at + 2
  end
  return read_class(pattern, at)
end

local every_byte = {}
for code = 0, 255 do every_byte[code + 1] = char(code) end
every_byte = concat(every_byte)

-- Whether `following`, the next item that looks at the subject, fails at each character of a class.
local function excludes(following, class)
  if following.kind == '$' then return true end
  if following.kind ~= '1' and following.kind ~= '+' then return false end
  local _, count = gsub(every_byte, following.class, '')
  local _, outside = gsub(gsub(every_byte, class, ''), following.class, '')
  return count == outside
end

-- Note for each item what follows the item.
local function link(plan)
  local following = nil
  local is_sure = true  -- the items behind this one match at every place
  local matches_end = true  -- the items behind this one match at the end of the subject
  for place = #plan, 1, -1 do
    local item = plan[place]
    local kind = item.kind
    local is_optional = kind == '?' or kind == '*' or kind == '-'
    item.following, item.is_rest_sure = following, is_sure
    if is_optional or kind == '+' then
      item.has_one_way = is_sure or excludes(following, item.class)
    end
    if kind ~= '(' and kind ~= ')' and kind ~= '()' then
      following = item
      matches_end = matches_end and (is_optional or kind == '$')
      is_sure = is_sure and is_optional or matches_end and item.class == '.' and kind ~= '?'
    end
    plan.has_references = plan.has_references or kind == '%1'
  end
  plan.first = following
end

-- Upper bounds of the work of Lua's matcher in a subject of this size: for all matches, and for one attempt.
local function work_of(plan, size)
  local attempt = 1
  local per_character = 0  -- of items that never give a character back
  for place = #plan, 1, -1 do
    local item = plan[place]
    local kind, look = item.kind, item.class and #item.class or 1
    if kind == '%b' or kind == '%1' then
      attempt = attempt + size + 1
    elseif item.has_one_way == nil then
      attempt = attempt + look
    elseif item.is_rest_sure then
      attempt, per_character = attempt + look, per_character + look
    else
      local ways = kind == '?' and 2 or size + 1
      local failing = item.has_one_way and #(item.following.class or '$') + #plan.captures or attempt
      attempt = attempt + ways * (look + failing)
    end
  end
  local scanning = size * per_character
  return (plan.is_anchored and 1 or size + 1) * attempt + scanning, attempt + scanning
end

-- The bound for all matches; false if Lua's matcher must not be used.
local function work_in_c(plan, size)
  local work = work_of(plan, size)
  return #plan <= ITEMS_IN_C_MAX and work <= allowance(size) and work
end

-- A plan is the list of a pattern's items, with `captures`, `first`, `is_anchored`, `has_references` and:
--   is_sound    the pattern causes no error
--   is_linear   Lua's matcher needs linear time for all matches
--   anchored    the pattern with '^', if Lua's matcher needs linear time for one attempt
local function plan_of(pattern)
  pattern = sub(pattern, 1, (find(pattern, '\0', 1, true) or 0) - 1)  -- as a string of C
  local plan = {captures = {}, is_anchored = sub(pattern, 1, 1) == '^'}
  local at = plan.is_anchored and 2 or 1
  while at and at <= #pattern do
    plan[#plan + 1], at = read_item(pattern, at, plan.captures)
  end
  link(plan)
  plan.is_sound = at ~= nil
  for number = 1, #plan.captures do
    plan.is_sound = plan.is_sound and plan.captures[number] ~= '('
  end
  if #plan <= ITEMS_IN_C_MAX then
    local size = 1e9
    local all, one = work_of(plan, size)
    plan.is_linear = all <= LINEAR_WORK * size
    plan.anchored = plan.is_sound and one <= LINEAR_WORK * size and not plan.is_anchored and '^' .. pattern
  end
  return plan
end

-- The first place from `at` whose character is not in the item's class.
local function end_of_run(item, subject, at)
  local class, size = item.class, #subject
  if class == '.' then return size + 1 end
  if #class * size <= allowance(size) then
    item.run = item.run or '^' .. class .. '*'
    local _, last = find(subject, item.run, at)
    return last + 1
  end
  while at <= size and item.members[byte(subject, at)] do at = at + 1 end
  return at
end

-- The first place from `at` where an item might match; nil if there is none.
local function next_chance(item, subject, at)
  local kind, size = item and item.kind, #subject
  if kind == '$' then return size + 1 end
  if (kind == '1' or kind == '+') and #item.class * size <= allowance(size) then
    return (find(subject, item.class, at))
  end
  return at
end

-- `is_excessive`: the search that runs has needed more than a few attempts for each character.
local state = {is_excessive = false}

-- The state of the searches in one subject. For the repetition at a place of the plan, the rest of the
-- pattern is known to fail from `lows[place]` to `highs[place]`, where a run of the class ends.
local function searcher_of(plan, subject)
  return {plan = plan, subject = subject, starts = {}, ends = {}, lows = {}, highs = {},
          attempts_left = 1000 + 10 * #subject}
end

local attempt

local function attempt_repetition(searcher, place, low)
  local plan, subject = searcher.plan, searcher.subject
  local item, known_low, known_high = plan[place], searcher.lows[place], searcher.highs[place]
  if known_low and known_low <= low and low <= known_high then return nil end
  if item.is_rest_sure and item.kind == '-' then return attempt(searcher, place + 1, low) end
  local high = end_of_run(item, subject, low)
  local last = high == known_high and known_low - 1 or high
  if item.has_one_way then
    local found = last == high and attempt(searcher, place + 1, high)
    if found then return found end
  elseif item.kind == '-' then
    local at, following = low, item.following
    if item.class == '.' and following.kind == '*' and following.following and following.following.kind == '$' then
      at = high  -- as in '(.-)%s*$', which trims a string: the rest can match only the last characters
      while at > low and following.members[byte(subject, at - 1)] do at = at - 1 end
    end
    while at and at <= last do
      local found = attempt(searcher, place + 1, at)
      if found then return found end
      at = at < last and (item.class == '.' and next_chance(following, subject, at + 1) or at + 1)
    end
  else
    for at = last, low, -1 do
      local found = attempt(searcher, place + 1, at)
      if found then return found end
    end
  end
  -- With a reference to a capture, the rest may match here after another start.
  if not plan.has_references then searcher.lows[place], searcher.highs[place] = low, high end
  return nil
end

local function end_of_balance(item, subject, at)
  if byte(subject, at) ~= item.opening then return nil end
  local depth, opening, closing = 1, item.opening, item.closing
  for place = at + 1, #subject do
    local code = byte(subject, place)
    if code == closing then
      depth = depth - 1
      if depth == 0 then return place + 1 end
    elseif code == opening then
      depth = depth + 1
    end
  end
  return nil
end

-- Match the items from `first` on at a place of the subject. Returns the place behind the match, or nil.
function attempt(searcher, first, at)
  local plan, subject = searcher.plan, searcher.subject
  searcher.attempts_left = searcher.attempts_left - 1
  if searcher.attempts_left < 0 then state.is_excessive = true end
  for place = first, #plan do
    local item = plan[place]
    local kind = item.kind
    if kind == '1' or kind == '+' then
      if at > #subject or not item.members[byte(subject, at)] then return nil end
      at = at + 1
      if kind == '+' then return attempt_repetition(searcher, place, at) end
    elseif kind == '(' or kind == '()' then
      searcher.starts[item.number] = at
    elseif kind == ')' then
      searcher.ends[item.number] = at
    elseif kind == '*' or kind == '-' then
      return attempt_repetition(searcher, place, at)
    elseif kind == '?' then
      local found = at <= #subject and item.members[byte(subject, at)] and attempt(searcher, place + 1, at + 1)
      if found then return found end
    elseif kind == '$' then
      if at <= #subject then return nil end
    elseif kind == '%b' then
      at = end_of_balance(item, subject, at)
      if not at then return nil end
    elseif kind == '%f' then
      if item.members[byte(subject, at - 1) or 0] or not item.members[byte(subject, at) or 0] then return nil end
    elseif kind == '%1' then
      if plan.captures[item.number] == '()' then return nil end
      local text = sub(subject, searcher.starts[item.number], searcher.ends[item.number] - 1)
      if sub(subject, at, at + #text - 1) ~= text then return nil end
      at = at + #text
    else
      error(item.message)
    end
  end
  return at
end

-- Like `search`, but Lua's matcher makes each attempt.
local function search_with_c(plan, subject, at)
  local anchored, first, size = plan.anchored, plan.first, #subject
  local repeated = first and not plan.has_references and first.has_one_way ~= nil and first.kind ~= '?'
  while at and at <= size + 1 do
    local start, last = find(subject, anchored, at)
    if start then return start, last + 1 end
    -- If the pattern starts with a repetition, the attempt has covered all starts in this run.
    at = (repeated and end_of_run(first, subject, at) or at) + 1
    at = at <= size + 1 and next_chance(first, subject, at)
  end
  return nil
end

-- The start of the first match from `at` on, and the place behind the match; nil if there is none.
local function search(searcher, at)
  local plan, subject, behind = searcher.plan, searcher.subject, nil
  if plan.anchored then return search_with_c(plan, subject, at) end
  while not behind and at <= #subject + 1 do
    if not plan.is_anchored then at = next_chance(plan.first, subject, at) end
    behind = at and attempt(searcher, 1, at)
    if not at or plan.is_anchored then break end
    at = behind and at or at + 1
  end
  state.is_excessive = false
  return behind and at, behind
end

-- A capture of the last match. Without captures, the whole match is the first one.
local function capture(searcher, number, start, behind)
  local kind, anchored = searcher.plan.captures[number], searcher.plan.anchored
  if kind and anchored then return (select(number, match(searcher.subject, anchored, start))) end
  if kind == ')' then return sub(searcher.subject, searcher.starts[number], searcher.ends[number] - 1) end
  if kind == '()' then return searcher.starts[number] end
  if kind == '(' then error('unfinished capture') end
  if number > 1 then error('invalid capture index') end
  return sub(searcher.subject, start, behind - 1)
end

local function captures(searcher, start, behind)
  if searcher.plan.anchored then return match(searcher.subject, searcher.plan.anchored, start) end
  local values = {capture(searcher, 1, start, behind)}
  for number = 2, #searcher.plan.captures do values[number] = capture(searcher, number) end
  return unpack(values)
end

-- The functions of `string`. Each takes a plan in place of the pattern, and arguments that were checked.
local in_lua = {}

function in_lua.find(subject, plan, at)
  local searcher = searcher_of(plan, subject)
  local start, behind = search(searcher, at)
  if not start then return nil end
  if #plan.captures == 0 then return start, behind - 1 end
  return start, behind - 1, captures(searcher, start, behind)
end

function in_lua.match(subject, plan, at)
  local searcher = searcher_of(plan, subject)
  local start, behind = search(searcher, at)
  if not start then return nil end
  return captures(searcher, start, behind)
end

function in_lua.gmatch(subject, plan)
  local searcher, at = searcher_of(plan, subject), 1
  return function()
    local start, behind = search(searcher, at)
    if not start then return end
    at = behind > start and behind or behind + 1
    return captures(searcher, start, behind)
  end
end

local function replacement_of(searcher, replacement, start, behind)
  local kind, value = type(replacement), nil
  if kind == 'function' then
    value = replacement(captures(searcher, start, behind))
  elseif kind == 'table' then
    value = replacement[capture(searcher, 1, start, behind)]
  elseif not find(replacement, '%', 1, true) then
    return replacement
  else
    value = gsub(replacement, '%%(.?)', function(mark)
      if mark == '0' then return sub(searcher.subject, start, behind - 1) end
      if find(mark, '%d') then return capture(searcher, mark + 0, start, behind) end
      return mark == '' and '\0' or mark
    end)
  end
  kind = type(value)
  if not value then return sub(searcher.subject, start, behind - 1) end
  if kind == 'string' or kind == 'number' then return value end
  error('invalid replacement value (a ' .. kind .. ')')
end

function in_lua.gsub(subject, plan, replacement, count_max)
  local searcher, at, copied, count = searcher_of(plan, subject), 1, 0, 0
  local parts, pieces = {}, {}  -- a part is made of many pieces, and takes less memory
  while count < count_max do
    local start, behind = search(searcher, at)
    if not start then break end
    count = count + 1
    pieces[#pieces + 1] = sub(subject, copied + 1, start - 1)
    pieces[#pieces + 1] = replacement_of(searcher, replacement, start, behind)
    if #pieces >= 1000 then parts[#parts + 1], pieces = concat(pieces), {} end
    at, copied = behind > start and behind or behind + 1, behind - 1
    if plan.is_anchored then break end
  end
  parts[#parts + 1] = concat(pieces)
  parts[#parts + 1] = sub(subject, copied + 1)
  return concat(parts), count
end

return {plan_of = plan_of, work_in_c = work_in_c, allowance = allowance, in_lua = in_lua, state = state}
"""
