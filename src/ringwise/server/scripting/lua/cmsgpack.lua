-- The library `cmsgpack`: MessagePack, without its types for bytes and extensions, as in Redis.

local guard, binary, bounded = require "guard", require "binary", require "bounded"
local host, read_values = require "host", require "values"
local char, integer, next, type = string.char, binary.integer, next, type

local DEPTH_MAX = 16 -- deeper tables become nil
local cmsgpack = {}

local function header(count, short, short_count, long)
  if count < short_count then return char(short + count) end
  return count < 65536 and char(long) .. integer(count, 2) or char(long + 1) .. integer(count, 4)
end

local function pack(parts, value, depth)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = #value >= 32 and #value < 256 and char(0xd9, #value) or header(#value, 0xa0, 32, 0xda)
    parts[#parts + 1] = value
  elseif kind == "number" then
    parts[#parts + 1] = value >= 0 and value < 128 and value % 1 == 0 and char(value) or guard.received(host.packed(value))
  elseif kind ~= "table" or depth == DEPTH_MAX then
    parts[#parts + 1] = value == true and "\195" or value == false and "\194" or "\192"
  else
    local count, greatest = 0, 0
    for key in next, value do
      count = count + 1
      greatest = type(key) == "number" and key >= 1 and key % 1 == 0 and math.max(key, greatest) or math.huge
    end
    if greatest == count then
      parts[#parts + 1] = header(count, 0x90, 16, 0xdc)
      for index = 1, count do pack(parts, value[index], depth + 1) end
    else
      parts[#parts + 1] = header(count, 0x80, 16, 0xde)
      for key, item in next, value do
        pack(parts, key, depth + 1)
        pack(parts, item, depth + 1)
      end
    end
  end
end

function cmsgpack.pack(...)
  local values, parts = { ... }, {}
  if select("#", ...) == 0 then guard.bad_argument(0, "pack", "MessagePack pack needs input.") end
  for at = 1, select("#", ...) do pack(parts, values[at], 0) end
  return bounded.concat(parts)
end

-- Returns the offset of the rest, or -1 if there is none, and the values.
local function read_some(text, most, offset)
  text = guard.string(text, 1, "unpack")
  if not (offset >= 0 and most >= 0) then
    error("Invalid request to unpack with offset of " .. offset .. " and limit of " .. #text .. ".")
  end
  if offset > #text then error("Start offset " .. offset .. " greater than input length " .. #text .. ".") end
  local values, count, last = read_values(nil, host.read_msgpack, text, offset, most)
  return last == #text and -1 or last, bounded.unpack(values, 1, count)
end

function cmsgpack.unpack(text)
  return select(2, read_some(text, math.huge, 0))
end

function cmsgpack.unpack_one(text, offset)
  return read_some(text, 1, guard.integer(offset or 0, 2, "unpack_one"))
end

function cmsgpack.unpack_limit(text, most, offset)
  most, offset = guard.integer(most, 2, "unpack_limit"), guard.integer(offset or 0, 3, "unpack_limit")
  if most == 0 and offset == 0 then return cmsgpack.unpack(text) end
  return read_some(text, most, offset)
end

return cmsgpack
