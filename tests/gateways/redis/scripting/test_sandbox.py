"""The environment of a script, and the cases in which the gateway differs from Redis."""

import gc
from collections import Counter
from itertools import pairwise
from pathlib import Path

import pytest
from lupa.lua51 import LuaRuntime
from support.garbage import without_cycle_collection
from support.redis_transcripts import notation_of

from zdynamo.gateways.redis.commands import Entry
from zdynamo.gateways.redis.replies import CommandError, Error, SetReply, Status, Verbatim
from zdynamo.gateways.redis.scripting.conversion import REPLY_DEPTH_MAX, REPLY_ELEMENTS_MAX, REPLY_TOO_LARGE
from zdynamo.gateways.redis.scripting.messages import Call, Restriction, decode_reply, encode_reply
from zdynamo.gateways.redis.scripting.sandbox import MEMORY_BYTES_MAX, OUT_OF_MEMORY, run_script
from zdynamo.gateways.redis.scripting.source import parse_script

BEFORE = Entry(b"before")
NOW_MS = 1_700_000_000_250
WRITE = "redis.call('SET', KEYS[1], 'after') "
MEBIBYTE = "local text = string.rep(string.rep('x', 1024), 1024) "
ALLOWED = """ARGV KEYS _G _VERSION assert cjson error getmetatable ipairs math next pairs pcall rawequal rawget
    rawset redis select setmetatable string table tonumber tostring type unpack xpcall"""


def execute(source, *values, state=BEFORE, keys=(b"key",)):
    call = Call(parse_script(source.encode()), keys, values, time_us=NOW_MS * 1000 + 7)
    states, result, restrictions, _ = run_script(call, dict.fromkeys(keys, state), NOW_MS)
    return states.get(b"key", state), result, restrictions


def run(source, *values, **options):
    return execute(source, *values, **options)[:2]


def reply(source, *values):
    return run(source, *values)[1]


def test_only_the_allowed_globals_exist():
    candidates = {*LuaRuntime(encoding=None).globals(), *ALLOWED.encode().split()}
    source = """
        local found = {}
        for _, name in ipairs(ARGV) do
          if pcall(function() return _G[name] end) then found[#found + 1] = name end
        end
        return found"""

    assert {b"python", b"os", b"io", b"debug", b"loadstring", b"getfenv"} < candidates
    assert reply(source, *sorted(candidates)) == ALLOWED.encode().split()


def test_no_python_object_is_reachable_from_the_globals_or_from_an_error():
    source = """
        local seen, userdata = {}, 0
        local function visit(value)
          if value == nil or seen[value] then return end
          seen[value] = true
          if type(value) == 'userdata' and value ~= cjson.null then userdata = userdata + 1 end
          if type(value) == 'table' then
            for name, element in next, value do visit(name) visit(element) end
          end
          visit(getmetatable(value))
        end
        for _, name in ipairs(ARGV) do visit(_G[name]) end
        visit({redis.pcall('INCR', KEYS[1]), redis.call('MGET', KEYS[1]), redis.call('TIME')})
        visit({xpcall(function() redis.call('INCR', KEYS[1]) end, visit)})
        return {userdata, seen[redis.call], seen[string.rep]}"""

    assert reply(source, *ALLOWED.encode().split()) == [0, 1, 1]


def test_a_script_can_neither_create_nor_be_bytecode():
    bytecode = LuaRuntime(encoding=None).eval("string.dump(function() return 1 end)")

    _, refused, *_ = run_script(Call(parse_script(bytecode)), {}, NOW_MS)

    assert refused.text.startswith(b"ERR Error compiling script")
    assert reply("return ('').dump(function() end)").text.startswith(b"ERR the script wrote nothing")


def test_scripts_share_nothing():
    assert reply("rawset(_G, 'x', 1) string.rep = nil redis.call = nil cjson.null = nil return x") == 1

    assert reply("return {pcall(function() return x end) or string.rep('a', 2), type(cjson.null)}") == [
        b"aa",
        b"userdata",
    ]
    assert reply("return redis.call('GET', KEYS[1])") == b"before"


def test_a_runtime_is_freed_without_the_cycle_collector():
    gc.collect()
    with without_cycle_collection():
        for source in (WRITE + "return {{1}}", "error('x')", "redis.call('GET', 'other')", "redis.call('NOSUCH')"):
            run(source)
        assert not [each for each in gc.get_objects() if type(each) is LuaRuntime]


def test_the_state_is_the_same_object_unless_the_script_wrote():
    assert run("return redis.call('SET', KEYS[1], 'x', 'NX')")[0] is BEFORE
    assert run("return redis.call('SET', KEYS[1], 'before')")[0] is not BEFORE


def test_expiry_uses_the_time_of_the_batch_and_time_that_of_the_call():
    state, time = run("redis.call('PEXPIRE', KEYS[1], 5) return redis.call('TIME')")

    assert (state.expires_ms, time) == (NOW_MS + 5, [b"1700000000", b"250007"])


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("redis.call('GET', '')", "ERR the key is empty"),
        ("pcall(redis.call, 'keys', '*') return 1", "ERR the script wrote nothing, because KEYS uses all keys"),
        ("redis.call('XLEN', KEYS[1])", "ERR Unknown Redis command called from script: xlen"),
        ("cjson.encode_sparse_array(true)", "ERR the script wrote nothing, because cjson.encode_sparse_array is not"),
        ("redis.call('SELECT', 1)", "ERR This Redis command is not allowed from script"),
        ("return struct.pack('b', 1)", "ERR the script wrote nothing, because struct is not supported"),
        ("getfenv()", "ERR the script wrote nothing, because getfenv is not supported"),
        ("setfenv(1, {})", "ERR the script wrote nothing, because setfenv is not supported"),
        ("string.dump(function() end)", "ERR the script wrote nothing, because string.dump is not supported"),
        (MEBIBYTE + "redis.call('DEL', KEYS[1]) redis.call('ZADD', KEYS[1], 1, text)", "ERR the zset would have"),
        ("redis.setresp(3)", "ERR the script wrote nothing, because redis.setresp(3) is not supported"),
        ("redis.set_repl(redis.REPL_NONE)", "ERR the script wrote nothing, because redis.set_repl(0) is not supported"),
        ("return {map = {[{}] = 1}}", "ERR the script wrote nothing, because a key of its reply"),
        (MEBIBYTE + "local t = {} for i = 1, 40 do t[i] = text .. i end", OUT_OF_MEMORY),
        (MEBIBYTE + "local t = {} for i = 1, 40 do t[i] = text end redis.call('DEL', unpack(t))", OUT_OF_MEMORY),
        (MEBIBYTE + "local t = {} for i = 1, 40 do t[i] = text end return t", REPLY_TOO_LARGE),
        (f"local t = {{}} for i = 1, {REPLY_ELEMENTS_MAX} do t[i] = i end return t", REPLY_TOO_LARGE),
        ("local t = {} t[1] = t return t", REPLY_TOO_LARGE),
    ],
)
def test_a_script_that_meets_a_restriction_of_the_gateway_writes_nothing(source, error):
    state, failure, restrictions = execute(WRITE + source)

    assert state is BEFORE
    assert failure.text.startswith(error.encode())
    assert len(restrictions) == 1


def test_restrictions_are_reported_once_and_without_data_even_if_the_script_catches_them():
    source = """
        for i = 1, 3 do redis.pcall('XLEN', KEYS[1]) end
        pcall(redis.setresp, 'secret')
        redis.pcall('MULTI')
        redis.pcall('INCR', KEYS[1])"""

    assert execute(source)[2] == [
        Restriction(b"xlen"),
        Restriction(b"eval", b"ERR the script wrote nothing, because redis.setresp(nil) is not supported"),
    ]


def test_garbage_does_not_exhaust_the_memory_limit():
    assert reply("local s = ARGV[1] for i = 1, 12 do s = s .. 'x' end return #s", bytes(4 * 2**20)) == 4 * 2**20 + 12


@pytest.mark.parametrize(
    "source",
    [
        "redis.call('GET', 'other')",
        "redis.call('DEL', KEYS[1], 'other')",
        "KEYS[1] = 'other' redis.call('GET', KEYS[1])",
        "redis.pcall('GET', 'other') return 1",
        "pcall(redis.call, 'MSET', KEYS[1], 1, 'other', 2) return 1",
        "redis.call('RENAME', KEYS[1], 'other')",
        "return #redis.call('GET', 'other')",
        "while redis.call('LPOP', 'other') ~= 'last' do end",
    ],
)
def test_a_run_reports_the_key_whose_state_it_lacks(source):
    assert run_script(Call(parse_script(source.encode()), (b"key",)), {b"key": BEFORE}, NOW_MS)[3] == [b"other"]


def test_a_script_can_test_for_an_unsupported_command():
    assert run("if redis.pcall('XLEN', KEYS[1]).err then " + WRITE + "end") == (Entry(b"after"), None)


def test_the_replies_of_commands_count_towards_the_memory_limit():
    source = "local t = {} for i = 1, 40 do t[i] = 0 end "
    source += "for i = 1, 40 do redis.call('APPEND', KEYS[1], 'x') t[i] = redis.call('GET', KEYS[1]) end"
    large = Entry(bytes(1_000_000))

    assert run(source, state=large) == (large, Error(OUT_OF_MEMORY.encode()))


def test_arguments_count_towards_the_memory_limit():
    assert reply("return {#ARGV}", bytes(MEMORY_BYTES_MAX + 2**16)) == Error(OUT_OF_MEMORY.encode())


def test_a_script_that_catches_the_memory_error_can_return_a_table_while_its_memory_is_full():
    source = "local kept xpcall(function() while true do kept = {kept} end end, type) return KEYS"

    assert reply(source, bytes(MEMORY_BYTES_MAX - 2**16)) == [b"key"]


def test_a_reply_may_be_nested_up_to_the_limit():
    nested = reply(f"local t = 1 for i = 1, {REPLY_DEPTH_MAX} do t = {{t}} end return t")

    assert str(nested) == "[" * REPLY_DEPTH_MAX + "1" + "]" * REPLY_DEPTH_MAX


@pytest.mark.parametrize("value", ["{1}", "{err = 1}", "setmetatable({}, {__tostring = error})"])
def test_an_error_without_a_text_gets_an_error_reply(value):
    assert reply(f"error({value})").text.startswith(b"ERR unknown error script: ")


def test_reporting_an_error_runs_no_metamethod():
    assert reply("getmetatable('').__tostring = error error('x', 0)").text.startswith(b"ERR x script: ")


def test_scripts_give_the_replies_that_redis_has_given():
    def line_for(source):
        try:
            script = parse_script(source.replace("¶", "\n").encode())
        except CommandError as error:
            return f"--> {notation_of(error.reply)}"
        call = Call(script, (b"key",), (b"7", b"\xff\0"), time_us=NOW_MS * 1000)
        _, result, *_ = run_script(call, {b"key": None}, NOW_MS)
        return f"--> {notation_of(decode_reply(encode_reply(result)))}"

    lines = Path(__file__).with_name("scripts.txt").read_text(encoding="utf-8").splitlines()
    recorded = {source: line for source, line in pairwise(lines) if line.startswith("-->")}

    assert len(recorded) > 100
    assert {source: line_for(source) for source in recorded} == recorded


def test_the_types_of_resp3_reach_the_gateway():
    source = "return {{set = {a = true}}, {map = {b = {ok = 'c'}}}, {verbatim_string = {format = 'txt', string = 'd'}}}"

    received = decode_reply(encode_reply(reply(source)))

    assert received == [SetReply([b"a"]), {b"b": Status(b"c")}, Verbatim(b"d")]


def draw(source, seed):
    return run_script(Call(parse_script(source.encode()), seed=seed), {}, NOW_MS)[1]


def test_every_run_of_a_call_draws_the_same_numbers():
    source = "return {tostring(math.random()), math.random(1e9), math.random(-1e9, 0)}"

    assert draw(source, seed=1) == draw(source, seed=1) != draw(source, seed=2)


@pytest.mark.parametrize(
    ("expression", "values"),
    [
        ("math.floor(3 * math.random())", [0, 1, 2]),
        ("math.random(3)", [1, 2, 3]),
        ("math.random('-1', 1.9)", [-1, 0, 1]),
    ],
)
def test_random_numbers_are_uniform_within_their_bounds(expression, values):
    counts = Counter(draw(f"local all = {{}} for i = 1, 3000 do all[i] = {expression} end return all", seed=1))

    assert sorted(counts) == values and min(counts.values()) > 900


def test_a_script_can_seed_its_random_numbers():
    source = "math.randomseed(%d) return math.random(1e9)"

    assert draw(source % 7, seed=1) == draw(source % 7, seed=2) != draw(source % 8, seed=2)


def test_an_empty_interval_is_an_error_of_the_script():
    assert b"user_script:1: bad argument #1 to 'random' (interval is empty)" in reply("local n = math.random(0)").text
