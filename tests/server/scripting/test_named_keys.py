"""B1: only a script that cannot use other keys than it names lets later commands begin."""

import pytest

from ringwise.server.commands.table import TABLE
from ringwise.server.scripting.named_keys import uses_only_named_keys


@pytest.mark.parametrize(
    "text",
    [
        "return 1",
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.pcall(\"DEL\", KEYS[1]) end",
        "local key = KEYS[1]\nlocal n = redis.call('INCR', key) -- counts the key\nredis.call('EXPIRE', key, 1)",
        "local key, limit = KEYS[1], ARGV[1] return redis.call('ZCARD', key) < limit or redis.error_reply('key')",
        "local now = redis.call('TIME') redis.call('PUBLISH', 'a:' .. ARGV[1], [[redis.call(KEYS)]])",
    ],
)
def test_the_usual_forms_are_known(text):
    assert uses_only_named_keys(TABLE, text.encode())


@pytest.mark.parametrize(
    "text",
    [
        "redis.call('GET', 'b')",
        "redis.call('GET', ARGV[1])",
        "redis.call('GET', KEYS[1] .. ':b')",
        "redis.call('DEL', KEYS[1], 'b')",
        "redis.call('RENAME', KEYS[1], ARGV[1])",
        "redis.call('ZUNIONSTORE', KEYS[1], 1, 'b')",
        "redis.call('KEYS', KEYS[1])",
        "redis.call(ARGV[1], KEYS[1])",
        "redis.call('TIME' and 'GET', 'b')",
        "local call = redis.call call('GET', 'b')",
        "redis['call']('GET', 'b')",
        "_G['redis'].call('GET', 'b')",
        "loadstring(ARGV[1])()",
        "KEYS[1] = 'b' redis.call('GET', KEYS[1])",
        "table.insert(KEYS, 'b') redis.call('GET', KEYS[2])",
        "local key = KEYS[1] .. ':b' redis.call('GET', key)",
        "local key = KEYS[2] or 'b' redis.call('GET', key)",
        "local key = KEYS[1] key = 'b' redis.call('GET', key)",
        "local key = KEYS[1] for _, key in ipairs(ARGV) do redis.call('GET', key) end",
        "local key = KEYS[1] local function get(key) redis.call('GET', key) end get('b')",
        "local key = KEYS[1] local other, key = KEYS[1], 'b' redis.call('GET', key)",
        "local dashes = '--' redis.call('GET', 'b')",
        "--[[ it's ]] redis.call('GET', 'b') -- '",
    ],
)
def test_any_other_may_use_any_key(text):
    assert not uses_only_named_keys(TABLE, text.encode())
