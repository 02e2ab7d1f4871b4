-- The library `cmsgpack`: MessagePack, without its types for bytes and extensions, as in Redis.

local guard, binary, bounded = require "guard", require "binary", require "bounded"
local byte, char, sub, next, type = string.byte, string.char, string.sub, next, type
local integer, read_integer = binary.integer, binary.read_integer

local DEPTH_MAX = 16 -- deeper tables become nil
local cmsgpack = {}

local function pack_number(value)
  if value % 1 ~= 0 or value >= 2 ^ 63 or value < -2 ^ 63 then
    local short = binary.float(value, 4)
    return binary.read_float(short, 1, 4) == value and "\202" .. short or "\203" .. binary.float(value, 8)
  end
  if value >= -32 and value < 128 then return char(value % 256) end
  local power = 0
  while value >= 256 ^ 2 ^ power or value < -256 ^ 2 ^ power / 2 do power = power + 1 end
  return char((value < 0 and 0xd0 or 0xcc) + power) .. integer(value, 2 ^ power)
end

local function header(count, short, short_count, long)
  if count < short_count then return char(short + count) end
  return count < 65536 and char(long) .. integer(count, 2) or char(long + 1) .. integer(count, 4)
end

local function pack(parts, value, depth)
  local kind = type(value)
  if kind == "string" then
    parts[#parts + 1] = (#value >= 32 and #value < 256 and char(0xd9, #value) or header(#value, 0xa0, 32, 0xda)) .. value
  elseif kind == "number" then
    parts[#parts + 1] = pack_number(value)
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

-- By first byte: what follows, and the size of its number or length.
local FORMS = {
  [0xca] = { "float", 4 }, [0xcb] = { "float", 8 },
  [0xcc] = { "unsigned", 1 }, [0xcd] = { "unsigned", 2 }, [0xce] = { "unsigned", 4 }, [0xcf] = { "unsigned", 8 },
  [0xd0] = { "signed", 1 }, [0xd1] = { "signed", 2 }, [0xd2] = { "signed", 4 }, [0xd3] = { "signed", 8 },
  [0xd9] = { "string", 1 }, [0xda] = { "string", 2 }, [0xdb] = { "string", 4 },
  [0xdc] = { "array", 2 }, [0xdd] = { "array", 4 }, [0xde] = { "map", 2 }, [0xdf] = { "map", 4 },
}

local function need(text, at, size)
  if at + size - 1 > #text then error("Missing bytes in input.") end
end

-- Returns the value that begins at a position, and the position after it.
local function read(text, at)
  need(text, at, 1)
  local first, kind, count = byte(text, at), nil, nil
  at = at + 1
  if first < 0x80 or first >= 0xe0 then return first < 0x80 and first or first - 256, at end
  if first == 0xc0 then return nil, at end
  if first == 0xc2 or first == 0xc3 then return first == 0xc3, at end
  if first < 0xc0 then
    kind, count = first < 0x90 and "map" or first < 0xa0 and "array" or "string", first % (first < 0xa0 and 16 or 32)
  else
    local size
    kind, size = unpack(FORMS[first] or error("Bad data format in input."))
    need(text, at, size)
    count, at = (kind == "float" and binary.read_float or read_integer)(text, at, size, kind == "signed"), at + size
  end
  if kind == "string" then
    need(text, at, count)
    return sub(text, at, at + count - 1), at + count
  end
  if kind ~= "array" and kind ~= "map" then return count, at end
  local table = {}
  for index = 1, count do
    local key = index
    if kind == "map" then key, at = read(text, at) end
    table[key], at = read(text, at)
  end
  return table, at
end

-- Returns the offset of the rest, or -1 if there is none, and the values.
local function read_some(text, most, offset)
  text = guard.string(text, 1, "unpack")
  if not (offset >= 0 and most >= 0) then
    error("Invalid request to unpack with offset of " .. offset .. " and limit of " .. #text .. ".")
  end
  if offset > #text then error("Start offset " .. offset .. " greater than input length " .. #text .. ".") end
  local values, count, at = {}, 0, offset + 1
  while at <= #text and count < most do
    count = count + 1
    values[count], at = read(text, at)
  end
  return at > #text and -1 or at - 1, bounded.unpack(values, 1, count)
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
