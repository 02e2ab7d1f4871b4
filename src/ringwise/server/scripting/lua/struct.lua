-- The library `struct`: values as bytes, by a format. Without `>`, they are little-endian.

local guard, binary, bounded = require "guard", require "binary", require "bounded"
local find, match, reverse, sub = string.find, string.match, string.reverse, string.sub

local SIZES = { b = 1, B = 1, h = 2, H = 2, l = 8, L = 8, T = 8, i = 4, I = 4, f = 4, d = 8, x = 1, c = 1, s = 0 }
local INTEGER_BYTES_MAX = 32
local struct = {}

-- Returns a function that takes an offset, and returns the next option, its size, its padding, and whether it is little-endian.
local function options(format, name)
  format = guard.string(format, 1, name)
  local at, is_little, alignment = 1, true, 1
  return function(offset)
    while at <= #format do
      local option = sub(format, at, at)
      local digits = find(option, "[ciI!]") and match(format, "^%d*", at + 1) or ""
      local size = tonumber(digits) or SIZES[option]
      at = at + 1 + #digits
      if option == "<" or option == ">" then
        is_little = option == "<"
      elseif option == "!" then
        alignment = size or 8
        if math.frexp(alignment) ~= 0.5 then error("alignment " .. alignment .. " is not a power of 2") end
      elseif option == "c" or size == 0 then
        return option, size, 0, is_little
      elseif size then
        if size > INTEGER_BYTES_MAX then error("integral size " .. size .. " is larger than limit of " .. INTEGER_BYTES_MAX) end
        return option, size, -offset % math.min(size, alignment), is_little
      elseif option ~= " " then
        guard.bad_argument(1, name, "invalid format option '" .. option .. "'")
      end
    end
  end
end

function struct.pack(format, ...)
  local next_option, values, parts, used, offset = options(format, "pack"), { ... }, {}, 0, 0
  while true do
    local option, size, padding, is_little = next_option(offset)
    if not option then return bounded.concat(parts) end
    local bytes = "\0"
    if option ~= "x" then used = used + 1 end
    if option == "c" or option == "s" then
      bytes = guard.string(values[used], used + 1, "pack")
      if #bytes < size then guard.bad_argument(used + 2, "pack", "string too short") end
      bytes = option == "s" and bytes .. "\0" or size > 0 and sub(bytes, 1, size) or bytes
    elseif option ~= "x" then
      bytes = binary[find(option, "[fd]") and "float" or "integer"](guard.number(values[used], used + 1, "pack"), size)
      if is_little then bytes = reverse(bytes) end
    end
    parts[#parts + 1], offset = string.rep("\0", padding) .. bytes, offset + padding + #bytes
  end
end

function struct.unpack(format, text, start)
  local next_option, values = options(format, "unpack"), {}
  local offset = start == nil and 0 or guard.integer(start, 3, "unpack") - 1
  text = guard.string(text, 2, "unpack")
  if not (offset >= 0) then guard.bad_argument(3, "unpack", "offset must be 1 or greater") end
  while true do
    local option, size, padding, is_little = next_option(offset)
    if not option then break end
    offset = offset + padding
    if option == "c" and size == 0 then
      size = math.modf(tonumber(table.remove(values) or nil) or error("format 'c0' needs a previous size"))
    elseif option == "s" and offset <= #text then
      size = (find(text, "\0", offset + 1, true) or error("unfinished string in data")) - offset
    end
    if not (size >= 0 and offset + size <= #text) then guard.bad_argument(2, "unpack", "data string too short") end
    local bytes = sub(text, offset + 1, offset + size)
    if option == "c" or option == "s" then
      values[#values + 1] = option == "s" and sub(bytes, 1, -2) or bytes
    elseif option ~= "x" then
      local read = find(option, "[fd]") and binary.read_float or binary.read_integer
      values[#values + 1] = read(is_little and reverse(bytes) or bytes, 1, size, find(option, "%l"))
    end
    offset = offset + size
  end
  values[#values + 1] = offset + 1
  return bounded.unpack(values)
end

function struct.size(format)
  local next_option, offset = options(format, "size"), 0
  while true do
    local option, size, padding = next_option(offset)
    if not option then return offset end
    if option == "s" or (option == "c" and size == 0) then
      guard.bad_argument(1, "size", "option '" .. (option == "s" and "s" or "c0") .. "' has no fixed size")
    end
    offset = offset + padding + size
  end
end

return struct
