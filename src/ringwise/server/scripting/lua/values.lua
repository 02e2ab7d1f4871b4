-- Makes values of the tokens that values.py finds in JSON and MessagePack.

local guard, host = require "guard", require "host"
local next_tokens, limit_memory = host.next_tokens, host.limit_memory

local ARRAY, MAP, END, NULL, AGAIN, OFFSET = 1, 2, 3, 4, 5, 6 -- as in readers.py

local function drop_tokens()
  host.drop_tokens()
end

-- `read` is a function of values.py, which gets the other arguments. Returns the values, their number, and the bytes that were read.
return function(null, read, ...)
  guard.resets[drop_tokens] = true
  local tokens, outer, depth = { read(...) }, {}, 0
  local table, count, key = {}, 0, nil -- in a map, `count` is true after a key, and false before one
  while true do
    limit_memory()
    local at, last = 2, tokens[1] + 1
    while at <= last do
      local value, is_whole = tokens[at], true
      if value == nil then
        at = at + 1
        local code = tokens[at]
        if code <= MAP then
          outer[depth + 1], outer[depth + 2], outer[depth + 3], depth = table, count, key, depth + 3
          table, count, is_whole = {}, code == ARRAY and 0, false
        elseif code == END then
          value, table, count, key, depth = table, outer[depth - 2], outer[depth - 1], outer[depth], depth - 3
        elseif code == NULL then
          value = null
        elseif code == AGAIN then
          table, count, depth, is_whole = {}, 0, 0, false
        elseif code == OFFSET then
          return table, count, tokens[at + 1]
        else
          error(tokens[at + 1])
        end
      end
      if is_whole then
        if count == true then
          table[key], count = value, false
        elseif count then
          count = count + 1
          table[count] = value
        else
          key, count = value, true
        end
      end
      at = at + 1
    end
    tokens = { next_tokens() }
  end
end
