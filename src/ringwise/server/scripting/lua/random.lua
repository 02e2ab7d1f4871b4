-- `math.random` by the generator lrand48, as in Redis: the same seed gives the same numbers. Each script starts with a new seed.

local guard = require "guard"
local floor = math.floor

local HALF = 2 ^ 24 -- the state has 48 bits, and a double holds only products of halves
local FACTOR_HIGH, FACTOR_LOW, GREATEST = 0x5DE, 0xECE66D, 2 ^ 31 - 1
local high, low
local random = {}

function random.start(seed)
  seed = seed % 2 ^ 32
  high, low = (seed - seed % 256) / 256, seed % 256 * 65536 + 0x330E
end

function random.randomseed(seed)
  random.start(guard.integer(seed, 1, "randomseed"))
end

function random.random(...)
  local product = low * FACTOR_LOW + 11
  high, low = (high * FACTOR_LOW + low * FACTOR_HIGH + floor(product / HALF)) % HALF, product % HALF
  local fraction = (high * 128 + floor(low / 2 ^ 17)) % GREATEST / GREATEST
  local count, least, most = select("#", ...), ...
  if count == 0 then return fraction end
  if count > 2 then error("wrong number of arguments") end
  if count == 1 then least, most = 1, least end
  least, most = guard.integer(least, 1, "random"), guard.integer(most, count, "random")
  if least > most then guard.bad_argument(count, "random", "interval is empty") end
  return floor(fraction * (most - least + 1)) + least
end

return random
