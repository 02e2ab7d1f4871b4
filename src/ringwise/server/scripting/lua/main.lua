-- Runs one script for interpreter.py. All run in one coroutine, because ticker.py needs the address of a thread.

local host, guard, globals = require "host", require "guard", require "globals"
local functions = require "functions"
local compile, random, redis, resp = require "compile", require "random", require "redis", require "resp"
local find, sub, next, pcall, rawget, select, type, xpcall = string.find, string.sub, next, pcall, rawget, select, type, xpcall
local get_arguments, limit_memory, SLICE = host.arguments, host.limit_memory, host.SLICE

local compiled, on_one_line = {}, {} -- by digest
local digest, runs, name, protocol, key_count, count, first_slice -- of the present script

local function compile_script()
  local text = guard.received(host.text())
  if sub(text, 1, 2) == "#!" then text = sub(text, (find(text, "\n", 1, true))) end
  local script, problem = compile(text, "@user_script", globals.environment)
  on_one_line[digest] = script and not find(text, "[\r\n]") or nil
  compiled[digest] = script
  return script, problem
end

local function arguments()
  local keys, others, slice = {}, {}, first_slice
  for start = 0, count - 1, SLICE do
    if start > 0 then
      slice = { get_arguments(start) }
      limit_memory()
    end
    for at = 1, #slice do
      local position = start + at
      if position <= key_count then keys[position] = slice[at] else others[position - key_count] = slice[at] end
    end
  end
  return keys, others
end

local function evaluate()
  local script, problem = compiled[digest]
  if not script then script, problem = compile_script() end
  if not script then return resp.error("ERR Error compiling script (new function): " .. problem) end
  local value
  if name then
    value = functions.of(script)
    if runs then value = value[name](arguments()) end
  elseif runs then
    globals.contents.KEYS, globals.contents.ARGV = arguments()
    value = script()
  end
  return resp.encode(value, protocol, redis.protocol())
end

-- The reply to an error that the script has not caught, while its stack is still there.
local function explain(problem)
  if guard.stopped then return problem end
  local text
  if type(problem) == "table" then
    text = rawget(problem, "err")
    text = type(text) == "string" and text or "ERR unknown error"
  else
    text = "ERR " .. tostring(guard.caught(problem))
  end
  local line = guard.line() or on_one_line[digest] and 1
  return resp.error(text .. " script: " .. (runs and name or digest) .. ", on @user_script" .. (line and ":" .. line or "") .. ".")
end

-- The hook raises its error only while `running` is set, so only in here.
local function guarded()
  guard.running = true
  limit_memory()
  local ok, reply = xpcall(evaluate, explain)
  guard.running = false
  if ok or sub(reply, 1, 1) == "-" then return reply end
  return resp.error("ERR " .. guard.caught(reply))
end

-- Returns the reply, or nil and the limit at which the script was stopped.
local function run(...)
  local seed
  digest, runs, name, protocol, seed, key_count, count = ...
  first_slice = { select(8, ...) }
  random.start(seed)
  guard.stopped = false
  local ok, reply = pcall(guarded)
  guard.running = false
  host.lift_limit()
  globals.contents.KEYS, globals.contents.ARGV, first_slice = nil, nil, nil
  for reset in next, guard.resets do
    guard.resets[reset] = reset()
  end
  if ok and not guard.stopped then return reply, nil end
  return nil, guard.stopped or "memory"
end

local enter = coroutine.wrap(function()
  local yield = coroutine.yield
  guard.thread = coroutine.running()
  debug.sethook(guard.hook, "", 1e9)
  local reply, limit = string.match(tostring(guard.thread), "%x+$"), nil
  while true do
    reply, limit = run(yield(reply, limit))
  end
end)

-- Garbage counts towards the memory of a script, and an allocation of any size leads to one step of the collector. With steps of
-- the usual size, some dozen long strings would fill the memory before the first is freed.
collectgarbage("setstepmul", 20000)

-- No script can reach these. They go all the same.
python, io, os, dofile, loadfile, package.loadlib = nil

return { enter = enter, thread = enter() }
