-- The library `bit`: operations on 32 bits, with signed results, as in Lua BitOp.

local guard = require "guard"
local floor, select = math.floor, select

local ROUND = 2 ^ 52 + 2 ^ 51 -- a sum with it has no fraction
local bit = {}

local function unsigned(value, position, name)
  value = (guard.number(value, position, name) + ROUND) % 2 ^ 32
  return value == value and value or 0
end

local function signed(value)
  return value >= 2 ^ 31 and value - 2 ^ 32 or value
end

local XOR = { [0] = 0 } -- of two digits of four bits
for pair = 1, 255 do
  local a, b = floor(pair / 16), pair % 16
  XOR[pair] = XOR[floor(a / 2) * 16 + floor(b / 2)] * 2 + (a + b) % 2
end

local function xor(a, b)
  local result, unit = 0, 1
  while a > 0 and b > 0 do
    local x, y = a % 16, b % 16
    result, unit, a, b = result + XOR[x * 16 + y] * unit, unit * 16, (a - x) / 16, (b - y) / 16
  end
  return result + (a + b) * unit
end

for name, combine in pairs({
  bxor = xor,
  band = function(a, b) return (a + b - xor(a, b)) / 2 end,
  bor = function(a, b) return (a + b + xor(a, b)) / 2 end,
}) do
  bit[name] = function(...)
    local values = { ... }
    local result = unsigned(values[1], 1, name)
    for at = 2, select("#", ...) do result = combine(result, unsigned(values[at], at, name)) end
    return signed(result)
  end
end

local function left(value, count) return value % 2 ^ (32 - count) * 2 ^ count end
local function right(value, count) return floor(value / 2 ^ count) end

for name, shift in pairs({
  lshift = left,
  rshift = right,
  arshift = function(value, count) return right(signed(value), count) end,
  rol = function(value, count) return left(value, count) + right(value, 32 - count) end,
  ror = function(value, count) return right(value, count) + left(value, 32 - count) end,
}) do
  bit[name] = function(value, count) return signed(shift(unsigned(value, 1, name), unsigned(count, 2, name) % 32)) end
end

function bit.tobit(value) return signed(unsigned(value, 1, "tobit")) end
function bit.bnot(value) return -1 - signed(unsigned(value, 1, "bnot")) end

function bit.bswap(value)
  value = unsigned(value, 1, "bswap")
  local result = 0
  for shift = 0, 24, 8 do result = result * 256 + right(value, shift) % 256 end
  return signed(result)
end

function bit.tohex(value, digits)
  digits = digits == nil and 8 or signed(unsigned(digits, 2, "tohex"))
  local text = string.format(digits < 0 and "%08X" or "%08x", unsigned(value, 1, "tohex"))
  return string.sub(text, 9 - math.min(math.abs(digits), 8))
end

return bit
