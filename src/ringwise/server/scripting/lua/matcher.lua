-- Lua's patterns (section 5.4.1 of its manual), in Lua. patterns.lua says when this is used.

local byte, char, find, sub = string.byte, string.char, string.find, string.sub

local CAPTURES_MAX = 32
local matcher = {}

-- A set of bytes, which asks Lua's own matcher about each byte once.
local function class(text)
  local pattern = "^" .. (text == "$" and "%$" or find(text, "^[*+?-]$") and "%" .. text or text)
  return setmetatable({}, {
    __index = function(set, code)
      set[code] = find(char(code), pattern) ~= nil
      return set[code]
    end,
  })
end

-- The last position of the class that begins here, or nil and the reason.
local function class_end(pattern, at)
  local mark = sub(pattern, at, at)
  if mark == "%" then
    if at == #pattern then return nil, "malformed pattern (ends with '%')" end
    return at + 1
  elseif mark == "[" then
    at = at + (sub(pattern, at + 1, at + 1) == "^" and 2 or 1)
    repeat
      if at > #pattern then return nil, "malformed pattern (missing ']')" end
      at = at + (sub(pattern, at, at) == "%" and 2 or 1)
    until sub(pattern, at, at) == "]"
  end
  return at
end

-- Returns an item, and the position after it. As in Lua, a mistake is an error only once a match gets there.
local function item_at(pattern, at)
  local one, two = sub(pattern, at, at), sub(pattern, at, at + 1)
  if two == "()" then return { kind = "position" }, at + 2 end
  if one == "(" or one == ")" or two == "$" then return { kind = one }, at + 1 end
  if find(two, "^%%%d") then return { kind = "again", index = tonumber(sub(two, 2)) }, at + 2 end
  if two == "%b" then
    if at + 3 > #pattern then return { kind = "mistake", text = "unbalanced pattern" } end
    return { kind = "balance", open = byte(pattern, at + 2), close = byte(pattern, at + 3) }, at + 4
  end
  if two == "%f" then
    at = at + 2
    if sub(pattern, at, at) ~= "[" then return { kind = "mistake", text = "missing '[' after '%f' in pattern" } end
  end
  local last, problem = class_end(pattern, at)
  if not last then return { kind = "mistake", text = problem } end
  local set = class(sub(pattern, at, last))
  if two == "%f" then return { kind = "frontier", set = set }, last + 1 end
  if find(pattern, "^[*+?-]", last + 1) then return { kind = sub(pattern, last + 1, last + 1), set = set }, last + 2 end
  return { kind = "one", set = set }, last + 1
end

local SCANS = { ["*"] = true, ["+"] = true, ["-"] = true, balance = true, again = true }

-- Returns the items. At one position of a text of n bytes, a match fails within `weight` * (n + 1) ^ `degree` steps.
function matcher.parse(pattern)
  pattern = sub(pattern, 1, (find(pattern, "\0", 1, true) or 0) - 1)
  local items, at, last = { degree = 0, weight = #pattern + 2 }, 1, nil
  while at and at <= #pattern do
    local item
    item, at = item_at(pattern, at)
    items[#items + 1] = item
    if SCANS[item.kind] then items.degree = items.degree + 1 end
    if item.kind == "?" then items.weight = items.weight * 2 end
    if item.kind ~= ")" then last = item end
  end
  if last and last.set and SCANS[last.kind] then items.degree = items.degree - 1 end -- nothing can fail after it
  return items
end

-- Returns two functions. One tries a position, and returns the one after the match. The other returns its captures.
function matcher.on(text, items)
  local length, starts, ends, level = #text, {}, {}, 0 -- an end is false while the capture is open, and true for a position

  local function match(at, index)
    local item = items[index]
    if not item then return at end
    local kind, set = item.kind, item.set
    index = index + 1
    if kind == "one" then
      return at <= length and set[byte(text, at)] and match(at + 1, index)
    elseif kind == "*" or kind == "+" or kind == "?" then
      local after, last = at, kind == "?" and at < length and at or length
      while after <= last and set[byte(text, after)] do after = after + 1 end
      for from = after, kind == "+" and at + 1 or at, -1 do
        after = match(from, index)
        if after then return after end
      end
    elseif kind == "-" then
      for from = at, length + 1 do
        local after = match(from, index)
        if after or from > length or not set[byte(text, from)] then return after end
      end
    elseif kind == "(" or kind == "position" then
      if level == CAPTURES_MAX then error("too many captures") end
      level = level + 1
      starts[level], ends[level] = at, kind == "position"
      local after = match(at, index)
      if not after then level = level - 1 end
      return after
    elseif kind == ")" then
      local open = level
      while ends[open] do open = open - 1 end
      if open == 0 then error("invalid pattern capture") end
      ends[open] = at
      local after = match(at, index)
      if not after then ends[open] = false end
      return after
    elseif kind == "$" then
      return at > length and at
    elseif kind == "frontier" then
      return not set[at > 1 and byte(text, at - 1) or 0] and set[byte(text, at) or 0] and match(at, index)
    elseif kind == "again" then
      local finish = item.index <= level and ends[item.index] or error("invalid capture index")
      if finish == true then return false end
      local part = sub(text, starts[item.index], finish - 1)
      return sub(text, at, at + #part - 1) == part and match(at + #part, index)
    elseif kind == "balance" then
      local depth = 1
      for position = at + 1, byte(text, at) == item.open and length or 0 do
        local code = byte(text, position)
        depth = code == item.close and depth - 1 or code == item.open and depth + 1 or depth
        if depth == 0 then return match(position + 1, index) end
      end
    else
      error(item.text)
    end
  end

  local function captures()
    local values = {}
    for index = 1, level do
      local finish = ends[index] or error("unfinished capture")
      values[index] = finish == true and starts[index] or sub(text, starts[index], finish - 1)
    end
    return values
  end

  return function(at) return match(at, 1) end, captures
end

return matcher
