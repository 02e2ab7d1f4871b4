-- Functions of Lua's libraries that could run for seconds, during which the hook does not. These do large work in parts.

local guard, host = require "guard", require "host"
local concat, insert, remove, sort, rep = table.concat, table.insert, table.remove, table.sort, string.rep
local behind, integer = guard.behind, guard.integer
local rawget, rawset, select, type, unpack = rawget, rawset, select, type, unpack

local ELEMENTS_AT_ONCE, BYTES_AT_ONCE = 2000, 256 * 1024
local SHIFT_MAX = 100000 -- a table with a few elements may have a length of billions
local RESULTS_MAX = 8000 -- as in Lua
local bounded = {}

local function length(table, name)
  if type(table) ~= "table" then guard.bad_argument(1, name, "table expected, got " .. type(table)) end
  return #table
end

-- Lua's own check overflows (CVE-2025-46817).
function bounded.unpack(table, first, last)
  local count = length(table, "unpack")
  first, last = first == nil and 1 or integer(first, 2, "unpack"), last == nil and count or integer(last, 3, "unpack")
  if first > last then return end
  if not (last - first < RESULTS_MAX and first > -2 ^ 31 and last < 2 ^ 31) then error("too many results to unpack") end
  if first == 1 and last == count then return unpack(table) end -- arguments count towards Lua's limit
  return unpack(table, first, last)
end

-- Python joins the strings, because Lua's `concat` would hold three copies of the result.
local function joined(runs, separator)
  local bytes = #separator * (#runs - 1)
  for _, run in ipairs(runs) do bytes = bytes + #run end
  guard.make_room(2 * bytes)
  if not host.has_room(bytes) then guard.stop("memory") end
  for _, run in ipairs(runs) do host.take(run) end
  return guard.received(host.joined(separator))
end

function bounded.concat(table, separator, first, last)
  local count = length(table, "concat")
  first, last = first == nil and 1 or integer(first, 3, "concat"), last == nil and count or integer(last, 4, "concat")
  if first > last then return "" end
  if not (first > -2 ^ 31 and last < 2 ^ 31) then error("invalid value (nil) in table for 'concat'") end
  local runs, start, bytes = {}, first, 0
  for at = first, last do
    local element = rawget(table, at)
    if type(element) == "string" then bytes = bytes + #element end
    if at > start and (bytes > BYTES_AT_ONCE or at - start == ELEMENTS_AT_ONCE) then
      runs[#runs + 1], start, bytes = concat(table, separator, start, at - 1), at, type(element) == "string" and #element or 0
    end
  end
  runs[#runs + 1] = concat(table, separator, start, last)
  return runs[2] and joined(runs, separator == nil and "" or separator .. "") or runs[1]
end

function bounded.insert(table, ...)
  if behind[table] then guard.refuse_change() end
  if select("#", ...) ~= 2 then return insert(table, ...) end
  local position, value = ...
  local last = length(table, "insert")
  position = integer(position, 2, "insert")
  if last - position < SHIFT_MAX and position < 2 ^ 31 then return insert(table, position, value) end
  for at = last, position, -1 do rawset(table, at + 1, rawget(table, at)) end
  rawset(table, position, value)
end

function bounded.remove(table, position)
  if position == nil then return remove(table) end
  local last = length(table, "remove")
  position = integer(position, 2, "remove")
  if not (position >= 1 and position <= last) then return end
  if last - position < SHIFT_MAX then return remove(table, position) end
  local value = rawget(table, position)
  for at = position, last do rawset(table, at, rawget(table, at + 1)) end
  return value
end

local function less(a, b) return a < b end

function bounded.sort(table, order)
  return sort(table, order == nil and less or order)
end

function bounded.rep(text, count)
  text, count = guard.string(text, 1, "rep"), integer(count, 2, "rep")
  if text == "" or not (count >= 1) then return "" end
  if #text * count > host.MEMORY_BYTES_MAX then guard.stop("memory") end
  if #text * count <= 4096 or count == 1 then return rep(text, count) end
  local half = bounded.rep(text, count / 2)
  return count % 2 == 1 and half .. half .. text or half .. half
end

-- These read each argument as a number, and the same large string may be all of them.
local function with_few_bytes(original, count_max)
  return function(...)
    local count = select("#", ...)
    if count > 2 then
      if count > count_max then error("too many arguments") end
      local arguments, bytes = { ... }, 0
      for at = 1, count do
        if type(arguments[at]) == "string" then bytes = bytes + #arguments[at] end
      end
      if bytes > host.MEMORY_BYTES_MAX / 2 then guard.stop("memory") end
    end
    return original(...)
  end
end

bounded.char = with_few_bytes(string.char, RESULTS_MAX)
bounded.format = with_few_bytes(string.format, 500)
bounded.max = with_few_bytes(math.max, RESULTS_MAX)
bounded.min = with_few_bytes(math.min, RESULTS_MAX)

return bounded
