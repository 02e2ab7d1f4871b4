-- The library `cjson`, with the results and errors of Lua CJSON 2.1. Its settings last until the script ends.

local guard, bounded, host, read_values = require "guard", require "bounded", require "host", require "values"
local escaped, limit_memory = host.escaped, host.limit_memory
local concat, format, gsub, sub, next, rawget, type = table.concat, string.format, string.gsub, string.sub, next, rawget, type

local PIECE_BYTES = 1024 * 1024 -- of a string, which Python escapes at once
local PARTS_MAX = 1000

local DEFAULTS = {
  encode_sparse_array = { false, 2, 10 }, -- whether a sparse array becomes an object; its ratio of holes; a length that is safe
  encode_max_depth = { 1000 },
  decode_max_depth = { 1000 },
  encode_number_precision = { 14 },
  encode_keep_buffer = { true },
  encode_invalid_numbers = { false },
  decode_invalid_numbers = { true },
}
local null = newproxy()
local cjson = { null = null, _NAME = "cjson", _VERSION = "2.1.0" }
local settings = DEFAULTS

local function reset_settings()
  settings = DEFAULTS
end

for name, defaults in next, DEFAULTS do
  cjson[name] = function(...)
    guard.resets[reset_settings] = true
    if settings == DEFAULTS then settings = setmetatable({}, { __index = DEFAULTS }) end
    local values = { unpack(settings[name]) }
    for at, default in ipairs(defaults) do
      local value = select(at, ...)
      if value ~= nil and type(default) == "number" then
        local least, most = #defaults == 1 and 1 or 0, name == "encode_number_precision" and 14 or 2 ^ 31 - 1
        values[at] = guard.integer(value, at, name)
        if not (values[at] >= least and values[at] <= most) then
          guard.bad_argument(1, name, format("expected integer between %d and %d", least, most))
        end
      elseif value ~= nil then
        values[at] = value == "null" and value or value == true or value == "on"
      end
    end
    settings[name] = values
    return unpack(values)
  end
end

local ESCAPES = {} -- by byte, for short strings, which are not worth a call of Python
for code = 0, 127 do ESCAPES[string.char(code)] = escaped(string.char(code)) end

-- Adds the text of a string to the first `count` parts, and returns their new number.
local function add_string(parts, count, text)
  if #text <= 64 then
    parts[count + 1] = '"' .. gsub(text, '[%c"\\/]', ESCAPES) .. '"'
    return count + 1
  end
  if #text > PIECE_BYTES then guard.make_room(3 * #text) end
  parts[count + 1], count = '"', count + 2
  for first = 1, #text, PIECE_BYTES do
    parts[count], count = escaped(sub(text, first, first + PIECE_BYTES - 1)), count + 1
    limit_memory()
  end
  parts[count] = '"'
  return count
end

local function encode_number(number)
  if number - number ~= 0 then
    local allowed = settings.encode_invalid_numbers[1] or error("Cannot serialise number: must not be NaN or Inf")
    if allowed == "null" or number ~= number then return allowed == "null" and "null" or "nan" end
  end
  return settings == DEFAULTS and number .. "" or format("%." .. settings.encode_number_precision[1] .. "g", number)
end

local function encode_key(key)
  local kind = type(key)
  if kind ~= "string" and kind ~= "number" then error("Cannot serialise " .. kind .. ": table key must be a number or string") end
  local parts = {}
  add_string(parts, 0, kind == "number" and encode_number(key) or key)
  return concat(parts) .. ":"
end

-- 0 if it is to be an object.
local function array_length(table)
  local count, greatest = 0, 0
  for key in next, table do
    if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then return 0 end
    count, greatest = count + 1, key > greatest and key or greatest
  end
  if count == greatest then return count end
  local converts, ratio, safe = unpack(settings.encode_sparse_array)
  if ratio > 0 and greatest > count * ratio and greatest > safe then
    return converts and 0 or error("Cannot serialise table: excessively sparse array")
  end
  return greatest
end

-- Adds the text of a value to the first `count` parts, and returns their new number. A part takes 16 bytes besides its text, so
-- many are joined early. `keys` has the texts of the keys that were met since.
local function add(parts, count, keys, value, depth)
  if count > PARTS_MAX then
    parts.joined[#parts.joined + 1], count = concat(parts, "", 1, count), 0
    for key in next, keys do keys[key] = nil end
  end
  local kind, last = type(value), nil
  if kind == "string" then
    return add_string(parts, count, value)
  elseif kind == "number" then
    last = encode_number(value)
  elseif kind == "table" then
    if depth > settings.encode_max_depth[1] then error("Cannot serialise, excessive nesting (" .. depth .. ")") end
    local length, mark = array_length(value), "{"
    for index = 1, length do
      parts[count + 1] = index == 1 and "[" or ","
      count = add(parts, count + 1, keys, rawget(value, index), depth + 1)
    end
    if length == 0 then
      for key, item in next, value do
        keys[key] = keys[key] or encode_key(key)
        parts[count + 1], parts[count + 2], mark = mark, keys[key], ","
        count = add(parts, count + 2, keys, item, depth + 1)
      end
    end
    last = length > 0 and "]" or mark == "," and "}" or "{}"
  elseif kind == "boolean" then
    last = value and "true" or "false"
  else
    last = (value == nil or value == null) and "null" or error("Cannot serialise " .. kind .. ": type not supported")
  end
  parts[count + 1] = last
  return count + 1
end

function cjson.encode(...)
  if select("#", ...) ~= 1 then guard.bad_argument(1, "encode", "expected 1 argument") end
  local joined = {}
  local parts = { joined = joined }
  local rest = concat(parts, "", 1, add(parts, 0, {}, ..., 1))
  joined[#joined + 1] = rest
  return joined[2] and bounded.concat(joined) or rest
end

function cjson.decode(...)
  if select("#", ...) ~= 1 then guard.bad_argument(1, "decode", "expected 1 argument") end
  local text = guard.string(..., 1, "decode")
  return read_values(null, host.read_json, text, settings.decode_max_depth[1], settings.decode_invalid_numbers[1])[1]
end

return cjson
