-- Numbers as big-endian bytes, for cmsgpack.lua and struct.lua.

local byte, char, floor, ldexp = string.byte, string.char, math.floor, math.ldexp

local FRACTION_BITS, BIAS = { [4] = 23, [8] = 52 }, { [4] = 127, [8] = 1023 } -- of IEEE 754, by size
local binary = {}

-- In two's complement.
function binary.integer(value, size)
  local bytes = {}
  value = value - value == 0 and math.modf(value) or 0
  for at = size, 1, -1 do
    bytes[at], value = value % 256, floor(value / 256)
  end
  return char(unpack(bytes))
end

function binary.read_integer(text, at, size, is_signed)
  local value = 0
  for position = at, at + size - 1 do
    value = value * 256 + byte(text, position)
    if is_signed and position == at and value >= 128 then value = value - 256 end
  end
  return value
end

function binary.float(value, size)
  local bits, bias = FRACTION_BITS[size], BIAS[size]
  local is_negative, exponent, fraction = value < 0 or 1 / value < 0, 2 * bias + 1, 0
  value = math.abs(value)
  if value ~= value then
    fraction = 2 ^ (bits - 1)
  elseif value < math.huge then
    exponent = value == 0 and 1 or math.max(select(2, math.frexp(value)) + bias - 1, 1)
    fraction = ldexp(value, bits + bias - exponent)
    if size == 4 then fraction = fraction + 2 ^ 52 - 2 ^ 52 end -- to the nearest, or the even one
    exponent, fraction = exponent - 1 + floor(fraction / 2 ^ bits), fraction % 2 ^ bits
    if exponent > 2 * bias then exponent, fraction = 2 * bias + 1, 0 end
  end
  local low_bits = 8 * size - 16
  local head = (is_negative and 32768 or 0) + exponent * 2 ^ (bits - low_bits) + floor(fraction / 2 ^ low_bits)
  return binary.integer(head, 2) .. binary.integer(fraction, size - 2)
end

function binary.read_float(text, at, size)
  local bits, bias, low_bits = FRACTION_BITS[size], BIAS[size], 8 * size - 16
  local head, unit = binary.read_integer(text, at, 2), 2 ^ (bits - low_bits)
  local exponent, fraction = floor(head % 32768 / unit), head % unit * 2 ^ low_bits + binary.read_integer(text, at + 2, size - 2)
  local value
  if exponent > 2 * bias then
    value = fraction == 0 and math.huge or math.abs(0 / 0)
  else
    value = ldexp(exponent > 0 and fraction + 2 ^ bits or fraction, math.max(exponent, 1) - bias - bits)
  end
  return head >= 32768 and -value or value
end

return binary
