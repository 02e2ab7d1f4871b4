-- Between replies in the Redis protocol and values of Lua, by the rules of Redis.

local guard, host, bounded = require "guard", require "host", require "bounded"
local byte, find, format, sub = string.byte, string.find, string.format, string.sub
local next, rawget, tonumber, type = next, rawget, tonumber, type
local gsub = require("patterns").gsub

local BULK, INTEGER, SIMPLE, ERROR, ARRAY, NULL, MAP, SET, DOUBLE, BOOLEAN, VERBATIM = byte("$:+-*_%~,#=", 1, -1)
local LONG_BYTES = 256
local resp = {}

-- Returns the value that begins at a position, and the position after it.
local function decode(reply, at)
  local kind, last = byte(reply, at), find(reply, "\r", at, true)
  local line = sub(reply, at + 1, last - 1)
  at = last + 2
  if kind == BULK then
    if line == "-1" then return false, at end
    last = at + line
    return sub(reply, at, last - 1), last + 2
  elseif kind == INTEGER then
    return tonumber(line), at
  elseif kind == SIMPLE then
    return { ok = line }, at
  elseif kind == ERROR then
    return { err = line }, at
  elseif kind == ARRAY then
    if line == "-1" then return false, at end
    local array = {}
    for index = 1, tonumber(line) do array[index], at = decode(reply, at) end
    return array, at
  elseif kind == MAP or kind == SET then
    local entries, key, value = {}, nil, true
    for _ = 1, tonumber(line) do
      key, at = decode(reply, at)
      if kind == MAP then value, at = decode(reply, at) end
      entries[key] = value
    end
    return { [kind == MAP and "map" or "set"] = entries }, at
  elseif kind == NULL then
    return nil, at
  elseif kind == DOUBLE then
    return { double = tonumber(line) }, at
  elseif kind == BOOLEAN then
    return line == "t", at
  elseif kind == VERBATIM then
    return { verbatim_string = { format = sub(reply, at, at + 2), string = sub(reply, at + 4, at + line - 1) } }, at + line + 2
  end
  return { big_number = line }, at
end
resp.decode = decode

local function one_line(text)
  return (gsub(text, "[\r\n]", " "))
end

function resp.error(text)
  return "-" .. one_line(text) .. "\r\n"
end

local function bulk(text)
  return "$" .. #text .. "\r\n" .. text .. "\r\n"
end

local function field(table, name, kind)
  local value = rawget(table, name)
  return type(value) == kind and value
end

-- The reply for a table that stands for no collection.
local function single(table, is_resp3)
  local value = field(table, "err", "string")
  if value then return resp.error(value) end
  value = field(table, "ok", "string")
  if value then return "+" .. one_line(value) .. "\r\n" end
  value = field(table, "double", "number")
  if value then
    value = value == 0 and tostring(value) or guard.received(host.double(value))
    return is_resp3 and "," .. value .. "\r\n" or bulk(value)
  end
  value = field(table, "big_number", "string")
  if value then return is_resp3 and "(" .. one_line(value) .. "\r\n" or bulk(one_line(value)) end
  value = field(table, "verbatim_string", "table")
  local kind, text = value and field(value, "format", "string"), value and field(value, "string", "string")
  if kind and text then
    return is_resp3 and "=" .. #text + 4 .. "\r\n" .. sub(kind .. "   ", 1, 3) .. ":" .. text .. "\r\n" or bulk(text)
  end
end

-- The reply for a value that is neither a collection nor a long string.
local function scalar(value, is_resp3, own_protocol)
  local kind = type(value)
  if kind == "number" then return format(":%d\r\n", value) end
  if kind == "string" then return #value < LONG_BYTES and bulk(value) end
  if kind == "table" then return single(value, is_resp3) end
  if kind == "boolean" and own_protocol == 3 then
    return is_resp3 and (value and "#t\r\n" or "#f\r\n") or (value and ":1\r\n" or ":0\r\n")
  end
  return value == true and ":1\r\n" or is_resp3 and "_\r\n" or "$-1\r\n"
end

-- Adds the reply for a value to the first `count` parts, and returns their new number. So a long string is copied once, however
-- deep it lies. `protocol` is that of the client, and `own_protocol` that of `redis.setresp`.
local function add(parts, count, value, protocol, own_protocol, depth)
  local reply = scalar(value, protocol == 3, own_protocol)
  if reply then
    parts[count + 1] = reply
    return count + 1
  elseif type(value) == "string" then
    parts[count + 1], parts[count + 2], parts[count + 3] = "$" .. #value .. "\r\n", value, "\r\n"
    return count + 3
  end

  if depth > host.REPLY_DEPTH_MAX then guard.stop("depth") end
  local map, set = field(value, "map", "table"), field(value, "set", "table")
  local head, length = count + 1, 0
  parts[head], count = "", head
  if map or set then
    for key, item in next, map or set do
      length, count = length + 1, add(parts, count, key, protocol, own_protocol, depth + 1)
      if map then count = add(parts, count, item, protocol, own_protocol, depth + 1) end
    end
  else
    for index, item in ipairs(value) do
      length, count = index, add(parts, count, item, protocol, own_protocol, depth + 1)
    end
  end
  local mark = protocol == 3 and (map and "%" or set and "~") or "*"
  parts[head] = format("%s%d\r\n", mark, map and protocol ~= 3 and 2 * length or length)
  return count
end

function resp.encode(value, protocol, own_protocol)
  local reply = scalar(value, protocol == 3, own_protocol)
  if reply then return reply end
  local parts = {}
  add(parts, 0, value, protocol, own_protocol, 1)
  return bounded.concat(parts)
end

return resp
