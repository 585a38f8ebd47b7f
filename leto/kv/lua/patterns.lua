-- A Lua pattern matcher written in Lua, for searches that are too expensive for the built-in one.
--
-- The built-in matcher is written in C. It counts no steps, cannot be interrupted, and can take
-- exponential time. The code here computes an upper bound on its work, and provides a second
-- matcher whose steps are counted like those of a script. `guards.lua` validates the arguments and
-- chooses between the two. Both give the results and errors of Lua 5.1.
--
-- One unit of work is one inspection of a pattern character, and takes one to five nanoseconds.

local byte, char, find, gsub, sub = string.byte, string.char, string.find, string.gsub, string.sub
local concat, match = table.concat, string.match
local error, select, setmetatable, type, unpack = error, select, setmetatable, type, unpack

local CAPTURES_MAX = 32
local CAPTURE_KINDS = {['('] = true, [')'] = true, ['()'] = true}
local ITEMS_IN_C_MAX = 200  -- C recurses for each item, and does not check its stack

local LINEAR_WORK = 40  -- per character of the subject

-- Return the work that one call of the C matcher may do: about 0.1 s, plus a linear term.
local function work_limit(size) return 5e7 + LINEAR_WORK * size end

-- A pattern is compiled to a list of items. The `kind` of an item is one of:
--   '1', '?', '*', '+', '-'   a character `class` with this quantifier ('1' means none)
--   '(', ')', '()'            the start, the end or the position of the capture `number`
--   '%1', '%b', '%f', '$'     a back reference, a balanced match, a frontier, the end anchor
--   'error'                   a syntax error, which Lua reports only if the search reaches it

-- A table that says which bytes are in a class. It asks the C matcher once for each byte.
local members_meta = {__index = function(members, code)
  members[code] = find(char(code), members.class) ~= nil
  return members[code]
end}

local function class_item(kind, class)
  if #class == 1 and class ~= '.' and find(class, '%W') then class = '%' .. class end
  return {kind = kind, class = class, members = setmetatable({class = class}, members_meta)}
end

local function error_item(message) return {kind = 'error', message = message} end

-- Parse the character class at `pos`; return its item and the position after it.
local function read_class(pattern, pos, kind)
  local first, last = sub(pattern, pos, pos), pos
  if first == '%' then
    last = pos + 1
    if last > #pattern then return error_item("malformed pattern (ends with '%')") end
  elseif first == '[' then
    last = sub(pattern, pos + 1, pos + 1) == '^' and pos + 2 or pos + 1
    repeat  -- the first character of a set may be ']'
      last = last + (sub(pattern, last, last) == '%' and 2 or 1)
      if last > #pattern then return error_item("malformed pattern (missing ']')") end
    until sub(pattern, last, last) == ']'
  end
  local class, suffix = sub(pattern, pos, last), sub(pattern, last + 1, last + 1)
  if not kind and find(suffix, '[?*+-]') then return class_item(suffix, class), last + 2 end
  return class_item(kind or '1', class), last + 1
end

-- Parse the item at `pos`; return it and the position after it. `captures` has each capture's kind.
local function read_item(pattern, pos, captures)
  local first, two = sub(pattern, pos, pos), sub(pattern, pos, pos + 1)
  if first == '(' then
    if #captures == CAPTURES_MAX then return error_item('too many captures') end
    local kind = two == '()' and two or first
    captures[#captures + 1] = kind
    return {kind = kind, number = #captures}, pos + #kind
  elseif first == ')' then
    for number = #captures, 1, -1 do
      if captures[number] == '(' then
        captures[number] = ')'
        return {kind = ')', number = number}, pos + 1
      end
    end
    return error_item('invalid pattern capture')
  elseif two == '$' then
    return {kind = '$'}, pos + 1
  elseif two == '%b' then
    if pos + 3 > #pattern then return error_item('unbalanced pattern') end
    local opening, closing = byte(pattern, pos + 2, pos + 3)
    return {kind = '%b', opening = opening, closing = closing}, pos + 4
  elseif two == '%f' then
    if sub(pattern, pos + 2, pos + 2) == '[' then return read_class(pattern, pos + 2, '%f') end
    return error_item("missing '[' after '%f' in pattern")
  elseif find(two, '^%%%d') then
    local number = byte(two, 2) - byte('0')
    if (captures[number] or '(') == '(' then return error_item('invalid capture index') end
    return {kind = '%1', number = number}, pos + 2
  end
  return read_class(pattern, pos)
end

local ALL_BYTES = {}
for code = 0, 255 do ALL_BYTES[code + 1] = char(code) end
ALL_BYTES = concat(ALL_BYTES)

-- Return whether `next_item` cannot match at any character of `class`.
local function excludes(next_item, class)
  if next_item.kind == '$' then return true end
  if next_item.kind ~= '1' and next_item.kind ~= '+' then return false end
  local _, count = gsub(ALL_BYTES, next_item.class, '')
  local _, outside = gsub(gsub(ALL_BYTES, class, ''), next_item.class, '')
  return count == outside
end

-- Annotate each item with what follows it. A repetition is possessive if backtracking cannot help.
local function link_items(plan)
  local next_item = nil
  local always_matches = true  -- the items after this one match at every position
  local matches_end = true  -- the items after this one match at the end of the subject
  for index = #plan, 1, -1 do
    local item = plan[index]
    local kind = item.kind
    local is_optional = kind == '?' or kind == '*' or kind == '-'
    item.next_item, item.rest_always_matches = next_item, always_matches
    if is_optional or kind == '+' then
      item.is_possessive = always_matches or excludes(next_item, item.class)
    end
    if not CAPTURE_KINDS[kind] then
      next_item = item
      matches_end = matches_end and (is_optional or kind == '$')
      always_matches = always_matches and is_optional
        or matches_end and item.class == '.' and kind ~= '?'
    end
    plan.has_references = plan.has_references or kind == '%1'
  end
  plan.first = next_item
end

-- Return upper bounds on the C matcher's work for a subject size: for all matches, and one attempt.
local function estimate_work(plan, size)
  local attempt = 1
  local per_character = 0  -- for items that never backtrack
  for index = #plan, 1, -1 do
    local item = plan[index]
    local kind, class_size = item.kind, item.class and #item.class or 1
    if kind == '%b' or kind == '%1' then
      attempt = attempt + size + 1
    elseif item.is_possessive == nil then
      attempt = attempt + class_size
    elseif item.rest_always_matches then
      attempt, per_character = attempt + class_size, per_character + class_size
    else
      local choices = kind == '?' and 2 or size + 1
      local failure_work = item.is_possessive and #(item.next_item.class or '$') + #plan.captures
        or attempt
      attempt = attempt + choices * (class_size + failure_work)
    end
  end
  local scanning = size * per_character
  return (plan.is_anchored and 1 or size + 1) * attempt + scanning, attempt + scanning
end

-- Return the bound for all matches, or false if the C matcher must not be used.
local function work_in_c(plan, size)
  local work = estimate_work(plan, size)
  return #plan <= ITEMS_IN_C_MAX and work <= work_limit(size) and work
end

-- Compile a pattern to a plan: its items, `captures`, `first`, `is_anchored`, `has_references` and
--   is_valid    the pattern cannot cause an error
--   is_linear   the C matcher finds all matches in linear time
--   anchored    the pattern with a leading '^', if one attempt in C takes linear time
local function compile(pattern)
  pattern = sub(pattern, 1, (find(pattern, '\0', 1, true) or 0) - 1)  -- C stops at a zero byte
  local plan = {captures = {}, is_anchored = sub(pattern, 1, 1) == '^'}
  local pos = plan.is_anchored and 2 or 1
  while pos and pos <= #pattern do
    plan[#plan + 1], pos = read_item(pattern, pos, plan.captures)
  end
  link_items(plan)
  plan.is_valid = pos ~= nil
  for number = 1, #plan.captures do
    plan.is_valid = plan.is_valid and plan.captures[number] ~= '('
  end
  if #plan <= ITEMS_IN_C_MAX then
    local size = 1e9
    local all, one = estimate_work(plan, size)
    plan.is_linear = all <= LINEAR_WORK * size
    plan.anchored = plan.is_valid and one <= LINEAR_WORK * size
      and not plan.is_anchored and '^' .. pattern
  end
  return plan
end

-- Return the first position from `pos` whose character is not in the item's class.
local function end_of_run(item, subject, pos)
  local class, size = item.class, #subject
  if class == '.' then return size + 1 end
  if #class * size <= work_limit(size) then
    item.run = item.run or '^' .. class .. '*'
    local _, last = find(subject, item.run, pos)
    return last + 1
  end
  while pos <= size and item.members[byte(subject, pos)] do pos = pos + 1 end
  return pos
end

-- Return the first position from `pos` where an item might match, or nil.
local function next_candidate(item, subject, pos)
  local kind, size = item and item.kind, #subject
  if kind == '$' then return size + 1 end
  if (kind == '1' or kind == '+') and #item.class * size <= work_limit(size) then
    return (find(subject, item.class, pos))
  end
  return pos
end

-- `is_excessive` is true once the current search has made more than a few attempts per character.
local state = {is_excessive = false}

-- Create the state for searching one subject. For the repetition at `index`, the rest of the
-- pattern is known to fail from `failed_lows[index]` to `failed_highs[index]`, the end of a run.
local function new_searcher(plan, subject)
  return {plan = plan, subject = subject, starts = {}, ends = {},
          failed_lows = {}, failed_highs = {}, attempts_left = 1000 + 10 * #subject}
end

local attempt

-- Try the rest of the pattern after a lazy repetition that ends from `low` to `last`, in order.
local function attempt_lazy(searcher, index, low, last, high)
  local item, subject = searcher.plan[index], searcher.subject
  local pos, next_item = low, item.next_item
  local is_any = item.class == '.'
  local second = next_item.next_item
  if is_any and next_item.kind == '*' and second and second.kind == '$' then
    -- As in '(.-)%s*$', which trims a string: the rest can match only the last characters.
    pos = high
    while pos > low and next_item.members[byte(subject, pos - 1)] do pos = pos - 1 end
  end
  while pos and pos <= last do
    local found = attempt(searcher, index + 1, pos)
    if found then return found end
    pos = pos < last and (is_any and next_candidate(next_item, subject, pos + 1) or pos + 1)
  end
  return nil
end

-- Match the repetition at `index` from position `low`, and then the rest of the pattern.
local function attempt_repetition(searcher, index, low)
  local plan, subject = searcher.plan, searcher.subject
  local item = plan[index]
  local failed_low, failed_high = searcher.failed_lows[index], searcher.failed_highs[index]
  if failed_low and failed_low <= low and low <= failed_high then return nil end
  if item.rest_always_matches and item.kind == '-' then return attempt(searcher, index + 1, low) end
  local high = end_of_run(item, subject, low)
  local last = high == failed_high and failed_low - 1 or high
  local found
  if item.is_possessive then
    found = last == high and attempt(searcher, index + 1, high)
  elseif item.kind == '-' then
    found = attempt_lazy(searcher, index, low, last, high)
  else
    for pos = last, low, -1 do
      found = attempt(searcher, index + 1, pos)
      if found then break end
    end
  end
  if found then return found end
  -- With a back reference, the rest may still match here after a different start.
  if not plan.has_references then
    searcher.failed_lows[index], searcher.failed_highs[index] = low, high
  end
  return nil
end

local function end_of_balance(item, subject, pos)
  if byte(subject, pos) ~= item.opening then return nil end
  local depth, opening, closing = 1, item.opening, item.closing
  for index = pos + 1, #subject do
    local code = byte(subject, index)
    if code == closing then
      depth = depth - 1
      if depth == 0 then return index + 1 end
    elseif code == opening then
      depth = depth + 1
    end
  end
  return nil
end

-- Match an item that is not a character class. Return the position after it, or nil.
local function match_special(searcher, item, pos)
  local kind, subject = item.kind, searcher.subject
  if kind == '$' then return pos > #subject and pos or nil end
  if kind == '%b' then return end_of_balance(item, subject, pos) end
  if kind == '%f' then
    local members = item.members
    return not members[byte(subject, pos - 1) or 0] and members[byte(subject, pos) or 0] and pos
  end
  if kind == 'error' then error(item.message) end
  if searcher.plan.captures[item.number] == '()' then return nil end
  local text = sub(subject, searcher.starts[item.number], searcher.ends[item.number] - 1)
  return sub(subject, pos, pos + #text - 1) == text and pos + #text
end

-- Match the items from index `first` at `pos`. Return the position after the match, or nil.
function attempt(searcher, first, pos)
  local plan, subject = searcher.plan, searcher.subject
  searcher.attempts_left = searcher.attempts_left - 1
  if searcher.attempts_left < 0 then state.is_excessive = true end
  for index = first, #plan do
    local item = plan[index]
    local kind = item.kind
    if kind == '1' or kind == '+' then
      if pos > #subject or not item.members[byte(subject, pos)] then return nil end
      pos = pos + 1
      if kind == '+' then return attempt_repetition(searcher, index, pos) end
    elseif kind == '(' or kind == '()' then
      searcher.starts[item.number] = pos
    elseif kind == ')' then
      searcher.ends[item.number] = pos
    elseif kind == '*' or kind == '-' then
      return attempt_repetition(searcher, index, pos)
    elseif kind == '?' then
      local found = pos <= #subject and item.members[byte(subject, pos)]
        and attempt(searcher, index + 1, pos + 1)
      if found then return found end
    else
      pos = match_special(searcher, item, pos)
      if not pos then return nil end
    end
  end
  return pos
end

-- Like `search`, but the C matcher makes each attempt.
local function search_with_c(plan, subject, pos)
  local anchored, first, size = plan.anchored, plan.first, #subject
  local repeated = first and not plan.has_references
    and first.is_possessive ~= nil and first.kind ~= '?'
  while pos and pos <= size + 1 do
    local start, last = find(subject, anchored, pos)
    if start then return start, last + 1 end
    -- If the pattern starts with a repetition, that attempt has covered every start in the run.
    pos = (repeated and end_of_run(first, subject, pos) or pos) + 1
    pos = pos <= size + 1 and next_candidate(first, subject, pos)
  end
  return nil
end

-- Return the start of the first match from `pos` and the position after it, or nil.
local function search(searcher, pos)
  local plan, subject, stop = searcher.plan, searcher.subject, nil
  if plan.anchored then return search_with_c(plan, subject, pos) end
  while not stop and pos <= #subject + 1 do
    if not plan.is_anchored then pos = next_candidate(plan.first, subject, pos) end
    stop = pos and attempt(searcher, 1, pos)
    if not pos or plan.is_anchored then break end
    pos = stop and pos or pos + 1
  end
  state.is_excessive = false
  return stop and pos, stop
end

-- Return a capture of the last match. In a pattern without captures, the first is the whole match.
local function capture(searcher, number, start, stop)
  local kind, anchored = searcher.plan.captures[number], searcher.plan.anchored
  if kind and anchored then return (select(number, match(searcher.subject, anchored, start))) end
  if kind == ')' then
    return sub(searcher.subject, searcher.starts[number], searcher.ends[number] - 1)
  end
  if kind == '()' then return searcher.starts[number] end
  if kind == '(' then error('unfinished capture') end
  if number > 1 then error('invalid capture index') end
  return sub(searcher.subject, start, stop - 1)
end

local function captures(searcher, start, stop)
  if searcher.plan.anchored then return match(searcher.subject, searcher.plan.anchored, start) end
  local values = {capture(searcher, 1, start, stop)}
  for number = 2, #searcher.plan.captures do values[number] = capture(searcher, number) end
  return unpack(values)
end

-- Replacements for the `string` functions. They take a plan and validated arguments.
local in_lua = {}

function in_lua.find(subject, plan, pos)
  local searcher = new_searcher(plan, subject)
  local start, stop = search(searcher, pos)
  if not start then return nil end
  if #plan.captures == 0 then return start, stop - 1 end
  return start, stop - 1, captures(searcher, start, stop)
end

function in_lua.match(subject, plan, pos)
  local searcher = new_searcher(plan, subject)
  local start, stop = search(searcher, pos)
  if not start then return nil end
  return captures(searcher, start, stop)
end

function in_lua.gmatch(subject, plan)
  local searcher, pos = new_searcher(plan, subject), 1
  return function()
    local start, stop = search(searcher, pos)
    if not start then return end
    pos = stop > start and stop or stop + 1
    return captures(searcher, start, stop)
  end
end

local function expand_replacement(searcher, replacement, start, stop)
  local kind, value = type(replacement), nil
  if kind == 'function' then
    value = replacement(captures(searcher, start, stop))
  elseif kind == 'table' then
    value = replacement[capture(searcher, 1, start, stop)]
  elseif not find(replacement, '%', 1, true) then
    return replacement
  else
    value = gsub(replacement, '%%(.?)', function(suffix)
      if suffix == '0' then return sub(searcher.subject, start, stop - 1) end
      if find(suffix, '%d') then return capture(searcher, suffix + 0, start, stop) end
      return suffix == '' and '\0' or suffix
    end)
  end
  kind = type(value)
  if not value then return sub(searcher.subject, start, stop - 1) end
  if kind == 'string' or kind == 'number' then return value end
  error('invalid replacement value (a ' .. kind .. ')')
end

function in_lua.gsub(subject, plan, replacement, count_max)
  local searcher, pos, copied, count = new_searcher(plan, subject), 1, 0, 0
  local parts, pieces = {}, {}  -- pieces are joined into parts to save memory
  while count < count_max do
    local start, stop = search(searcher, pos)
    if not start then break end
    count = count + 1
    pieces[#pieces + 1] = sub(subject, copied + 1, start - 1)
    pieces[#pieces + 1] = expand_replacement(searcher, replacement, start, stop)
    if #pieces >= 1000 then parts[#parts + 1], pieces = concat(pieces), {} end
    pos, copied = stop > start and stop or stop + 1, stop - 1
    if plan.is_anchored then break end
  end
  parts[#parts + 1] = concat(pieces)
  parts[#parts + 1] = sub(subject, copied + 1)
  return concat(parts), count
end

return {
  compile = compile, work_in_c = work_in_c, work_limit = work_limit, in_lua = in_lua, state = state,
}
