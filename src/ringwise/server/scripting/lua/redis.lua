-- The table `redis`.

local guard, host = require "guard", require "host"
local decode = require("resp").decode
local command, limit_memory, SLICE = host.command, host.limit_memory, host.SLICE
local byte, find, format, sub, select, type, unpack = string.byte, string.find, string.format, string.sub, select, type, unpack

local ERROR = byte("-")
local ONLY_RIGHTS = 0 -- as in calls.py
local protocol = 2
local module = { is_loading = false } -- a library (functions.lua)
local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = "7.4.0", REDIS_VERSION_NUM = 0x070400,
}

local function fail(text)
  error({ err = "ERR " .. text })
end

-- Returns the reply, encoded in this version of the protocol. HOT
local function run(version, ...)
  local line, count, bytes = { ... }, select("#", ...), 0
  if module.is_loading then fail("the code of a library can run commands only in its functions") end
  if count == 0 then return "-ERR Please specify at least one argument for this redis lib call\r\n" end
  for at = 1, count do
    local argument = line[at]
    local kind = type(argument)
    if kind == "string" then
      bytes = bytes + #argument
    elseif kind ~= "number" then
      return "-ERR Lua redis lib command arguments must be strings or integers\r\n"
    elseif argument % 1 == 0 and argument <= 2 ^ 62 and argument >= -2 ^ 62 then
      line[at] = format("%d", argument)
    else
      line[at] = guard.received(host.double(argument))
    end
  end
  if bytes > host.PASSED_BYTES_MAX then guard.stop("memory") end -- Python copies each of them
  local first = 1
  while count - first >= SLICE do
    host.take(unpack(line, first, first + SLICE - 1))
    first = first + SLICE
  end
  local reply = command(version, unpack(line, first, count))
  limit_memory()
  return reply or guard.stop("command")
end

function redis.call(...)
  local reply = run(protocol, ...)
  local value = decode(reply, 1)
  if byte(reply) == ERROR then error(value) end
  return value
end

function redis.pcall(...)
  return (decode(run(protocol, ...), 1))
end

function redis.acl_check_cmd(...)
  local reply = run(ONLY_RIGHTS, ...)
  if byte(reply) == ERROR then error((decode(reply, 1))) end
  return reply == ":1\r\n"
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then fail("wrong number of arguments") end
  local kind = type((...))
  return guard.received(host.sha1((kind == "string" or kind == "number") and (...) .. "" or ""))
end

local function is_one_string(...)
  return select("#", ...) == 1 and type((...)) == "string"
end

function redis.status_reply(...)
  return is_one_string(...) and { ok = ... } or { err = "ERR wrong number or type of arguments" }
end

function redis.error_reply(...)
  if not is_one_string(...) then return { err = "ERR wrong number or type of arguments" } end
  local text = sub(..., byte((...)) == ERROR and 2 or 1)
  return { err = find(text, " ", 1, true) and text or "ERR " .. text }
end

local function reset_protocol()
  protocol = 2
end

function redis.setresp(...)
  if select("#", ...) ~= 1 then fail("redis.setresp() requires one argument.") end
  local version = tonumber((...))
  if version ~= 2 and version ~= 3 then fail("RESP version must be 2 or 3.") end
  guard.resets[reset_protocol] = true
  protocol = version
end

-- A script may run more than once and on any owner, and a client must not be able to fill the log. So nothing is written.
function redis.log(level, ...)
  if select("#", ...) == 0 then fail("redis.log() requires two arguments or more.") end
  level = tonumber(level) or fail("First argument must be a number (log level).")
  if level < redis.LOG_DEBUG or level > redis.LOG_WARNING then fail("Invalid debug level.") end
end

-- All owners get all effects, whatever a script asks for.
function redis.set_repl(...)
  if select("#", ...) ~= 1 then fail("redis.set_repl() requires one argument.") end
  local flags = tonumber((...)) or 0
  if flags < redis.REPL_NONE or flags > redis.REPL_ALL then
    fail("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.replicate_commands() return true end

-- As in Redis without its debugger.
function redis.breakpoint() return false end
function redis.debug() end

function module.protocol() return protocol end

module.library = redis
return module
