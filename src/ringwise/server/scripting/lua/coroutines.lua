-- Creates and resumes coroutines so that ticker.py can interrupt them: in Lua, each thread has a hook of its own.
--
-- The script's thread has depth 0, and a coroutine is one deeper than the thread that resumes it. The ticker has the address of
-- the last coroutine of each depth. So it knows all that are active, however the others have ended.
--
-- Invariant: this file refers to each coroutine whose address the ticker has, so that Lua does not free it.

local host, guard = require "host", require "guard"
local create, resume, running, status = coroutine.create, coroutine.resume, coroutine.running, coroutine.status
local sethook, type = debug.sethook, type

local watched, depths = {}, {} -- coroutines by depth, and the reverse
local newest -- a script may be stopped before this one is in `watched`

local function forget()
  host.forget_coroutines()
  watched, depths, newest = {}, {}, nil
end

local function watch(thread, depth)
  guard.resets[forget], newest = true, thread
  host.watch_coroutine(depth, tostring(thread))
  local before = watched[depth]
  if before and depths[before] == depth then depths[before] = nil end
  watched[depth], depths[thread] = thread, depth
end

local coroutines = {}

function coroutines.create(body)
  local thread = create(body)
  sethook(thread, guard.hook, "") -- without events, it is off
  return thread
end

function coroutines.resume(thread, ...)
  if type(thread) == "thread" and status(thread) == "suspended" then
    local depth = (depths[running()] or 0) + 1
    if depths[thread] ~= depth then watch(thread, depth) end
  end
  return resume(thread, ...)
end

return coroutines
