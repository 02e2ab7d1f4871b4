-- `string.find`, `match`, `gmatch` and `gsub` that can be stopped.
--
-- Lua's own backtrack, can take years, and overflow the stack of C. They are used only if the worst case of this pattern on a text
-- of this length is short. Otherwise matcher.lua does the same in Lua, where the hook runs.

local guard, matcher, bounded = require "guard", require "matcher", require "bounded"
local byte, find, gmatch, gsub, match, sub = string.byte, string.find, string.gmatch, string.gsub, string.match, string.sub
local text_of, type, unpack = guard.string, type, unpack

local CARET = byte("^")
local CACHED_MAX, CACHED_BYTES_MAX = 256, 200 -- longer patterns never go to C, which recurses for each item
local patterns = { STEPS_MAX = 5e6 } -- some tens of milliseconds
local cache, cached = {}, 0

local function parsed(pattern, may_be_anchored)
  local is_anchored = may_be_anchored and byte(pattern) == CARET
  if is_anchored then pattern = sub(pattern, 2) end
  local items = cache[pattern]
  if not items then
    items = matcher.parse(pattern)
    if #pattern > CACHED_BYTES_MAX then
      items.weight = math.huge
    else
      if cached == CACHED_MAX then cache, cached = {}, 0 end
      cache[pattern], cached = items, cached + 1
    end
  end
  return items, is_anchored
end

local function is_short(items, is_anchored, length)
  local degree = is_anchored and items.degree or items.degree + 1
  return (length + 1) ^ (degree > 0 and degree or 1) * items.weight <= patterns.STEPS_MAX
end

local function start_of(text, start, name)
  if start == nil then return 1 end
  start = guard.integer(start, 3, name)
  if start < 0 then start = #text + start + 1 end
  return start > #text and #text + 1 or start >= 1 and start or 1
end

-- Returns the first position of a match, the one after it, and the captures.
local function search(text, items, is_anchored, start)
  local attempt, captures = matcher.on(text, items)
  for first = start, is_anchored and start or #text + 1 do
    local after = attempt(first)
    if after then return first, after, captures() end
  end
end

local function find_plain(text, part, start)
  if #text * (1 + #part / 16) <= patterns.STEPS_MAX then return find(text, part, start, true) end
  local beginning = sub(part, 1, 16)
  while true do
    local first = find(text, beginning, start, true)
    if not first or first + #part - 1 > #text then return nil end
    if sub(text, first, first + #part - 1) == part then return first, first + #part - 1 end
    start = first + 1
  end
end

function patterns.find(text, pattern, start, is_plain)
  text, pattern = text_of(text, 1, "find"), text_of(pattern, 2, "find")
  start = start_of(text, start, "find")
  local special = not is_plain and find(pattern, "[%z%^$*+?.(%[%%-]")
  if not special or byte(pattern, special) == 0 then return find_plain(text, pattern, start) end
  local items, is_anchored = parsed(pattern, true)
  if is_short(items, is_anchored, #text - start + 1) then return find(text, pattern, start) end
  local first, after, captures = search(text, items, is_anchored, start)
  if not first then return nil end
  return first, after - 1, unpack(captures)
end

local function captured(text, first, after, captures)
  if captures[1] then return unpack(captures) end
  return sub(text, first, after - 1)
end

function patterns.match(text, pattern, start)
  text, pattern = text_of(text, 1, "match"), text_of(pattern, 2, "match")
  start = start_of(text, start, "match")
  local items, is_anchored = parsed(pattern, true)
  if is_short(items, is_anchored, #text - start + 1) then return match(text, pattern, start) end
  local first, after, captures = search(text, items, is_anchored, start)
  if not first then return nil end
  return captured(text, first, after, captures)
end

function patterns.gmatch(text, pattern)
  text, pattern = text_of(text, 1, "gmatch"), text_of(pattern, 2, "gmatch")
  local items, start = parsed(pattern, false), 1
  if is_short(items, false, #text) then return gmatch(text, pattern) end
  return function()
    local first, after, captures = search(text, items, false, start)
    if not first then return end
    start = after == first and after + 1 or after
    return captured(text, first, after, captures)
  end
end

local function expand(template, whole, captures)
  return (gsub(template, "%%(.?)", function(mark)
    local index = find(mark, "%d") and tonumber(mark)
    if not index then return mark == "" and "\0" or mark end
    if index == 0 or (index == 1 and not captures[1]) then return whole end
    return captures[index] or error("invalid capture index")
  end))
end

local function replace(text, items, is_anchored, replacement, most)
  local parts, count, start, copied = {}, 0, 1, 1
  while count < most do
    local first, after, captures = search(text, items, is_anchored, start)
    if not first then break end
    local whole = sub(text, first, after - 1)
    local new
    if type(replacement) == "string" then
      new = expand(replacement, whole, captures)
    else
      new = replacement(captured(text, first, after, captures)) or whole
      if type(new) ~= "string" and type(new) ~= "number" then error("invalid replacement value (a " .. type(new) .. ")") end
    end
    count = count + 1
    parts[count] = sub(text, copied, first - 1) .. new
    start, copied = after == first and after + 1 or after, after
    if is_anchored then break end
  end
  parts[count + 1] = sub(text, copied)
  return bounded.concat(parts), count
end

function patterns.gsub(text, pattern, replacement, most)
  text, pattern = text_of(text, 1, "gsub"), text_of(pattern, 2, "gsub")
  most = most == nil and #text + 1 or math.min(guard.integer(most, 4, "gsub"), #text + 1)
  local kind, steps = type(replacement), 0
  if kind == "table" then
    local table = replacement
    replacement = function(key) return table[key] end -- a call lets the hook run
  elseif kind == "string" or kind == "number" then
    replacement = replacement .. ""
    steps = #text * (#replacement + 4)
  elseif kind ~= "function" then
    guard.bad_argument(3, "gsub", "string/function/table expected")
  end
  local items, is_anchored = parsed(pattern, true)
  if steps <= patterns.STEPS_MAX and is_short(items, is_anchored, #text) then return gsub(text, pattern, replacement, most) end
  return replace(text, items, is_anchored, replacement, most)
end

return patterns
