-- All that a script can reach. What is not named here does not exist for it.

local guard, compile, bounded = require "guard", require "compile", require "bounded"
local interruptible, patterns, random = require "coroutines", require "patterns", require "random"
local behind, caught, read_only = guard.behind, guard.caught, guard.read_only
local next, pairs, pcall, rawget, rawset, setmetatable, type = next, pairs, pcall, rawget, rawset, setmetatable, type

local function library(source, names, others)
  for name in string.gmatch(names, "%S+") do others[name] = source[name] end
  return others
end

local contents = library(_G, "_VERSION assert error gcinfo getmetatable ipairs rawequal select tonumber tostring type", {
  unpack = bounded.unpack,
  redis = read_only(require("redis").library),
  bit = read_only(require "bit"),
  cjson = read_only(require "cjson"),
  cmsgpack = read_only(require "cmsgpack"),
  struct = read_only(require "struct"),
})
local environment = read_only(contents)
contents._G = environment

contents.math = read_only(library(
  math,
  "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 mod modf pi pow rad sin sinh sqrt tan tanh",
  { max = bounded.max, min = bounded.min, random = random.random, randomseed = random.randomseed }
))
contents.table = read_only(library(table, "foreach foreachi getn maxn", library(bounded, "concat insert remove sort", {})))

local strings = library(string, "byte dump len lower reverse sub upper", library(bounded, "char format rep", {}))
contents.string = read_only(library(patterns, "find gmatch gsub match", strings))
strings.gfind = strings.gmatch
getmetatable("").__index = strings
getmetatable("").__metatable = read_only({ __index = contents.string })

-- Read-only tables are empty fronts, so raw access needs care.

function contents.rawget(table, key) return rawget(behind[table] or table, key) end
function contents.next(table, key) return next(behind[table] or table, key) end

function contents.pairs(table)
  if behind[table] then return contents.next, table, nil end
  return pairs(table)
end

function contents.rawset(table, key, value)
  if behind[table] then guard.refuse_change() end
  return rawset(table, key, value)
end

function contents.setmetatable(table, metatable)
  if behind[table] then guard.refuse_change() end
  return setmetatable(table, metatable)
end

function contents.collectgarbage(option)
  if option == nil or option == "collect" or option == "count" then return collectgarbage(option) end
  return 0 -- the others would change the collector for the next script
end

-- Whatever catches errors.

local function checked(ok, ...)
  if ok then return ok, ... end
  return false, caught((...))
end

local function with_text(ok, ...)
  if ok then return ok, ... end
  local problem = caught((...))
  local text = type(problem) == "table" and rawget(problem, "err")
  return false, type(text) == "string" and text or problem
end

function contents.pcall(...) return with_text(pcall(...)) end

-- The handler runs after the stack is unwound. Before, it could run inside the hook, where nothing would stop it.
function contents.xpcall(body, handler)
  local function handled(ok, ...)
    if ok then return ok, ... end
    local _, result = checked(pcall(handler, caught((...))))
    return false, result
  end
  return handled(pcall(body))
end

function contents.loadstring(text, name)
  text = guard.string(text, 1, "loadstring")
  return compile(text, name == nil and text or guard.string(name, 2, "loadstring"), environment)
end

function contents.load(read, name)
  local pieces = {}
  for piece in read do
    if piece == "" then break end
    pieces[#pieces + 1] = piece
  end
  return contents.loadstring(bounded.concat(pieces), name or "=(load)")
end

local coroutines = library(coroutine, "status yield", { create = interruptible.create })
contents.coroutine = read_only(coroutines)

function coroutines.resume(...) return checked(interruptible.resume(...)) end

function coroutines.running()
  local thread = coroutine.running()
  return thread ~= guard.thread and thread or nil
end

local function raised(ok, ...)
  if ok then return ... end
  error((...), 0)
end

function coroutines.wrap(body)
  local thread = coroutines.create(body)
  return function(...) return raised(coroutines.resume(thread, ...)) end
end

setmetatable(contents, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
  end,
})

return { environment = environment, contents = contents }
