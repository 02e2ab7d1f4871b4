-- Compiles text, and never loads bytecode: Lua does not check that it is safe.

local guard = require "guard"
local byte, find, sub = string.byte, string.find, string.sub

local PIECE_BYTES = 2048 -- some texts take quadratic time, and the hook runs only between pieces
-- Lua 5.1.5 writes beyond its stack if a function that uses `...` misses more arguments than this (CVE-2014-5461).
local PARAMETERS_MAX = 3
local IS_VARARG, NEEDS_ARG = 2, 4

-- Returns the line of a function with more parameters, from the bytecode (ldump.c).
local function unsafe_line(code)
  local is_little, int_bytes, size_bytes, instruction_bytes, number_bytes = byte(code, 7, 11)
  local at, found = 13, nil

  local function take(size)
    local value = 0
    for index = 0, size - 1 do
      value = value * 256 + byte(code, at + (is_little == 1 and size - 1 - index or index))
    end
    at = at + size
    return value
  end
  local function skip(count_bytes, each)
    local count = take(count_bytes)
    at = at + count * each
  end
  local function read_function()
    skip(size_bytes, 1)
    local line = take(int_bytes)
    at = at + int_bytes + 1
    local parameters, flags = take(1), take(1)
    if parameters > PARAMETERS_MAX and flags >= IS_VARARG and flags < NEEDS_ARG then found = line end
    at = at + 1
    skip(int_bytes, instruction_bytes)
    for _ = 1, take(int_bytes) do -- constants: nil, a boolean, a number or a string
      local kind = take(1)
      if kind == 4 then skip(size_bytes, 1) else at = at + (kind == 3 and number_bytes or kind) end
    end
    for _ = 1, take(int_bytes) do read_function() end
    skip(int_bytes, int_bytes)
    for _ = 1, take(int_bytes) do -- local variables
      skip(size_bytes, 1)
      at = at + 2 * int_bytes
    end
    for _ = 1, take(int_bytes) do skip(size_bytes, 1) end
  end

  read_function()
  return found
end

-- Returns a function, or nil and the reason.
return function(text, name, environment)
  if byte(text) == 27 then return nil, "bytecode is not loaded" end
  local at = 1
  local chunk, problem = load(function()
    at = at + PIECE_BYTES
    return sub(text, at - PIECE_BYTES, at - 1)
  end, name) -- as an argument, the name is safe from the garbage collector (CVE-2025-49844)
  if not chunk then return nil, guard.caught(problem) end
  local line = find(text, "...", 1, true) and unsafe_line(string.dump(chunk))
  if line then
    return nil, "the function at line " .. line .. " has more than " .. PARAMETERS_MAX .. " parameters before '...'"
  end
  return setfenv(chunk, environment)
end
