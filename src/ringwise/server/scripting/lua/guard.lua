-- Stops a script at a limit, and keeps it from changing what the next script sees.
--
-- A stop is an error that a script cannot catch: every function that returns errors passes them through `caught`.

local host = require "host"
local error, getinfo, find, sub, type = error, debug.getinfo, string.find, string.sub, type
local is_late, limit_memory = host.is_late, host.limit_memory

local guard = {
  running = false,
  stopped = false, -- or the name of the limit
  behind = {}, -- by read-only table: the one with its contents
  resets = {}, -- a set of functions that undo settings when the script ends
}

function guard.stop(limit)
  guard.stopped = guard.stopped or limit
  error(limit, 0)
end

-- ticker.py turns this hook on.
function guard.hook()
  if is_late() and guard.running and not guard.stopped then guard.stop("time") end
end

-- For what a function of Python has returned.
function guard.received(value)
  limit_memory()
  return value
end

-- Collects garbage until so many bytes are free, or none is left. Lua does not do that before it refuses an allocation.
function guard.make_room(bytes)
  for _ = 1, 2 do -- a cycle that is under way keeps what it has seen
    repeat until host.has_room(bytes) or collectgarbage("step")
  end
end

-- The line at which the script is. Lua does not know it after `return f()`.
function guard.line()
  for level = 2, 40 do
    local frame = getinfo(level, "Sl")
    if not frame then break end
    if frame.source == "@user_script" then return frame.currentline end
  end
end

-- Returns an error as the script may see it: with its own position in place of one in these files.
function guard.caught(problem)
  if problem == "not enough memory" or guard.stopped then guard.stop("memory") end
  if type(problem) ~= "string" then return problem end
  local _, last = find(problem, "^ringwise:%d+: ")
  if not last then return problem end
  local line = guard.line()
  return (line and "user_script:" .. line .. ": " or "") .. sub(problem, last + 1)
end

function guard.refuse_change()
  error("Attempt to modify a readonly table")
end

local no_metatable = {}

function guard.read_only(contents, shown_metatable)
  local front = {}
  guard.behind[front] = contents
  return setmetatable(front, {
    __index = contents,
    __newindex = guard.refuse_change,
    __metatable = shown_metatable or no_metatable,
  })
end

guard.behind[no_metatable] = {}
setmetatable(no_metatable, { __newindex = guard.refuse_change, __metatable = false })

-- Arguments, as the functions of Lua's own libraries take them.

function guard.bad_argument(position, name, reason)
  error("bad argument #" .. position .. " to '" .. name .. "' (" .. reason .. ")")
end

function guard.number(value, position, name)
  return tonumber(value) or guard.bad_argument(position, name, "number expected, got " .. type(value))
end

function guard.integer(value, position, name)
  return (math.modf(guard.number(value, position, name)))
end

function guard.string(value, position, name)
  local kind = type(value)
  if kind == "string" then return value end
  return kind == "number" and value .. "" or guard.bad_argument(position, name, "string expected, got " .. kind)
end

return guard
