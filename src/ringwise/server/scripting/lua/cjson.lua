-- The library `cjson`, with the results and errors of Lua CJSON 2.1. Its settings last until the script ends.

local guard, bounded = require "guard", require "bounded"
local gsub = require("patterns").gsub
local byte, char, find, format, match, sub = string.byte, string.char, string.find, string.format, string.match, string.sub
local floor, next, rawget, tonumber, type = math.floor, next, rawget, tonumber, type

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

-- Encoding

local ESCAPES = { ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\f"] = "\\f", ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t" }
local UNESCAPED = {}
for plain, escape in next, ESCAPES do UNESCAPED[sub(escape, 2)] = plain end

local function escaped(mark)
  return ESCAPES[mark] or format("\\u%04x", byte(mark))
end

local function encode_string(text)
  return '"' .. ((#text > 1000 or find(text, '[%c"\\/]')) and gsub(text, '[%c"\\/]', escaped) or text) .. '"'
end

local function encode_number(number)
  if number - number ~= 0 then
    local allowed = settings.encode_invalid_numbers[1] or error("Cannot serialise number: must not be NaN or Inf")
    if allowed == "null" or number ~= number then return allowed == "null" and "null" or "nan" end
  end
  return settings == DEFAULTS and number .. "" or format("%." .. settings.encode_number_precision[1] .. "g", number)
end

-- 0 if it is to be an object.
local function array_length(table)
  local count, greatest = 0, 0
  for key in next, table do
    if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then return 0 end
    count, greatest = count + 1, key > greatest and key or greatest
  end
  local converts, ratio, safe = unpack(settings.encode_sparse_array)
  if ratio > 0 and greatest > count * ratio and greatest > safe then
    return converts and 0 or error("Cannot serialise table: excessively sparse array")
  end
  return greatest
end

local function encode(value, depth)
  local kind = type(value)
  if kind == "string" then return encode_string(value) end
  if kind == "number" then return encode_number(value) end
  if kind == "boolean" then return tostring(value) end
  if value == nil or value == null then return "null" end
  if kind ~= "table" then error("Cannot serialise " .. kind .. ": type not supported") end
  if depth > settings.encode_max_depth[1] then error("Cannot serialise, excessive nesting (" .. depth .. ")") end
  local parts, length = {}, array_length(value)
  for index = 1, length do parts[index] = encode(rawget(value, index), depth + 1) end
  if length > 0 then return "[" .. bounded.concat(parts, ",") .. "]" end
  for key, item in next, value do
    kind = type(key)
    if kind ~= "string" and kind ~= "number" then error("Cannot serialise " .. kind .. ": table key must be a number or string") end
    length = length + 1
    parts[length] = encode_string(kind == "number" and encode_number(key) or key) .. ":" .. encode(item, depth + 1)
  end
  return "{" .. bounded.concat(parts, ",") .. "}"
end

function cjson.encode(...)
  if select("#", ...) ~= 1 then guard.bad_argument(1, "encode", "expected 1 argument") end
  return encode(..., 1)
end

-- Decoding

local MARKS = {
  [byte("{")] = "T_OBJ_BEGIN", [byte("}")] = "T_OBJ_END", [byte("[")] = "T_ARR_BEGIN", [byte("]")] = "T_ARR_END",
  [byte(":")] = "T_COLON", [byte(",")] = "T_COMMA", [0] = "T_END",
}
local WORDS = { ["true"] = true, ["false"] = false, null = null }
local QUOTE, BACKSLASH = byte('"\\', 1, 2)

local function utf8(code)
  if code < 0x80 then return char(code) end
  local tail, room = "", 0x40
  repeat
    tail, code, room = char(0x80 + code % 0x40) .. tail, floor(code / 0x40), room / 2
  until code < room
  return char(256 - 2 * room + code) .. tail
end

local function code_at(text, at)
  local digits = match(text, "^\\u(%x%x%x%x)", at)
  return digits and tonumber(digits, 16) or -1
end

-- This and the next two return the kind of a token, its position, the position after it, and its value. A mistake is a kind.
local function read_string(text, first)
  local parts, at = nil, first + 1
  while true do
    local stop = find(text, '["\\%z]', at) or #text + 1
    local mark, part = byte(text, stop), sub(text, at, stop - 1)
    if mark == QUOTE then return "T_STRING", first, stop + 1, parts and bounded.concat(parts) .. part or part end
    if mark ~= BACKSLASH then return "unexpected end of string", stop end
    local letter = sub(text, stop + 1, stop + 1)
    local plain = UNESCAPED[letter]
    at = stop + 2
    if letter == "u" then
      local code, low = code_at(text, stop), code_at(text, stop + 6)
      at = stop + 6
      if code >= 0xD800 and code < 0xDC00 and low >= 0xDC00 and low < 0xE000 then
        code, at = 0x10000 + (code - 0xD800) * 0x400 + low - 0xDC00, at + 6
      end
      if code < 0 or (code >= 0xD800 and code < 0xE000) then return "invalid unicode escape code", stop end
      plain = utf8(code)
    end
    if not plain then return "invalid escape code", stop end
    parts = parts or {}
    parts[#parts + 1] = part .. plain
  end
end

local function read_word(text, first)
  local word = match(text, "^[%w.+-]*", first)
  local value = WORDS[word]
  if value ~= nil then return value == null and "T_NULL" or "T_BOOLEAN", first, first + #word, value end
  value = byte(word) ~= byte(".") and tonumber(word)
  if not value then return find(word, "^[%d+-]") and "invalid number" or "invalid token", first end
  if not settings.decode_invalid_numbers[1] and (not find(word, "^-?%d") or find(word, "^-?0[%dxX]")) then
    return "invalid number", first
  end
  return "T_NUMBER", first, first + #word, value
end

local function token(text, at)
  local mark = byte(text, at) or 0
  if mark <= 32 then
    at = find(text, "[^ \t\r\n]", at) or #text + 1
    mark = byte(text, at) or 0
  end
  if MARKS[mark] then return MARKS[mark], at, at + 1 end
  return (mark == QUOTE and read_string or read_word)(text, at)
end

local function expected(what, kind, at)
  error("Expected " .. what .. " but found " .. kind .. " at character " .. at)
end

-- Returns the value that begins with a token, and the position after it.
local function decode(text, depth, kind, first, at, value)
  if value ~= nil then return value, at end
  if kind ~= "T_OBJ_BEGIN" and kind ~= "T_ARR_BEGIN" then expected("value", kind, first) end
  if depth > settings.decode_max_depth[1] then
    error("Found too many nested data structures (" .. depth .. ") at character " .. first)
  end
  local is_object, table, key = kind == "T_OBJ_BEGIN", {}, 0
  local closing = is_object and "T_OBJ_END" or "T_ARR_END"
  kind, first, at, value = token(text, at)
  if kind == closing then return table, at end
  while true do
    if is_object then
      if kind ~= "T_STRING" then expected("object key string", kind, first) end
      key, kind, first, at = value, token(text, at)
      if kind ~= "T_COLON" then expected("colon", kind, first) end
      kind, first, at, value = token(text, at)
    else
      key = key + 1
    end
    table[key], at = decode(text, depth + 1, kind, first, at, value)
    kind, first, at = token(text, at)
    if kind == closing then return table, at end
    if kind ~= "T_COMMA" then expected(is_object and "comma or object end" or "comma or array end", kind, first) end
    kind, first, at, value = token(text, at)
  end
end

function cjson.decode(...)
  if select("#", ...) ~= 1 then guard.bad_argument(1, "decode", "expected 1 argument") end
  local text = guard.string(..., 1, "decode")
  if #text >= 2 and find(sub(text, 1, 2), "%z") then error("JSON parser does not support UTF-16 or UTF-32") end
  local value, at = decode(text, 1, token(text, 1))
  local kind, first = token(text, at)
  if kind ~= "T_END" then expected("the end", kind, first) end
  return value
end

return cjson
