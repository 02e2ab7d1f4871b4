"""The matcher in Lua gives the results and errors of Lua's own."""

import random

from ringwise.server.scripting.lua.interpreter import Interpreter

COMPARE = b"""
local patterns = require "patterns"
patterns.STEPS_MAX = 0
local function show(ok, ...)
  local values = { ... }
  for at = 1, select("#", ...) do values[at] = type(values[at]) .. " " .. tostring(values[at]) end
  return (table.concat(values, "|"):gsub("^string [^ ]*:%d+: ", "string "))
end
local function all(gmatch, text, pattern)
  local found = {}
  for a, b in gmatch(text, pattern) do found[#found + 1] = a .. "," .. tostring(b) end
  return table.concat(found, ";")
end
local function results(library, text, pattern, start)
  return table.concat({
    show(pcall(library.find, text, pattern, start)),
    show(pcall(library.find, text, pattern, start, true)),
    show(pcall(library.match, text, pattern, start)),
    show(pcall(all, library.gmatch, text, pattern)),
    show(pcall(library.gsub, text, pattern, "<%1%0%%>")),
    show(pcall(library.gsub, text, pattern, "%2%", start)),
    show(pcall(library.gsub, text, pattern, { a = 1, b = false, ab = "x" })),
  }, "\\n")
end
return function(...) return results(patterns, ...), results(string, ...) end
"""
PIECES = [
    *b"a a b . . * * + - ? ( ) () (a*) (.) %1 %2 %a %d %W %b() %bab %f[a] %f[%z] [ab] [^a] [a-c] []] [%]] ^ $ % [ ] %. \0".split()
]


def test_random_patterns(request):
    compare, rng = Interpreter()._lua.execute(COMPARE, name=b"=test"), random.Random(1)
    for _ in range(5_000 if request.config.getoption("--long") else 500):
        text = bytes(rng.choices(b"aaabb1().^$*]\0", k=rng.randrange(9)))
        pattern = b"".join(rng.choices(PIECES, k=rng.randrange(6)))
        ours, theirs = compare(text, pattern, rng.choice((None, 1, 2, -2, 0, 20)))
        if (
            b"unfinished capture" in theirs
        ):  # Lua's gsub misses that mistake if the replacement does not use the capture
            ours, theirs = ours.split(b"\n")[:4], theirs.split(b"\n")[:4]
        assert ours == theirs, (text, pattern)
