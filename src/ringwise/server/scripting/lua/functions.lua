-- Libraries of functions (FUNCTION LOAD). The code of a library runs before each call, so its variables last for that call.

local guard, redis = require "guard", require "redis"

local FLAGS = { ["no-writes"] = true, ["allow-oom"] = true, ["allow-stale"] = true, ["no-cluster"] = true, ["allow-cross-slot-keys"] = true }
local registered -- while the code of a library runs: its functions in their order, and by name
local functions = {}

local function fail(text)
  error({ err = "ERR " .. text })
end

local function end_loading()
  registered, redis.is_loading = nil, false
end

function redis.library.register_function(name, callback)
  if not registered then fail("redis.register_function can only be called on FUNCTION LOAD command") end
  local description, given, flags = nil, {}, {}
  if type(name) == "table" and callback == nil then
    name, callback, description, given = name.function_name, name.callback, name.description, name.flags or {}
  end
  if type(name) ~= "string" or type(callback) ~= "function" then fail("redis.register_function needs a name and a function") end
  if type(description or "") ~= "string" or type(given) ~= "table" then fail("the description must be a string, and the flags a table") end
  if name == "" or string.find(name, "[^%w_]") then
    fail("Function names can only contain letters, numbers, or underscores(_) and must be at least one character long")
  end
  for at, flag in ipairs(given) do flags[at] = FLAGS[flag] and flag or fail("unknown flag given") end
  if registered[name] then fail("Function already exists in the library") end
  registered[name], registered[#registered + 1] = callback, { name, description or "", flags }
end

-- Returns the functions of a library: the callbacks by name, and an array of name, description and flags. As a reply, that is
-- the array: no field has a type that `resp.encode` looks for.
function functions.of(library)
  guard.resets[end_loading] = true
  local found = {}
  registered, redis.is_loading = found, true
  library()
  end_loading()
  return found
end

return functions
