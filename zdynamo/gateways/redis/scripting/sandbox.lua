-- The environment of a script. Each script has its own runtime, so changes to the libraries affect no other script.
-- The Python callbacks are reachable only as upvalues, which a script cannot read without the debug library.

local cjson_bytecode, on_command, on_unsupported, on_sha1hex, limit_memory, memory_bytes_max, state1, state2 = ...
local floor, format, getinfo, gsub, match = math.floor, string.format, debug.getinfo, string.gsub, string.match
local c_random, c_randomseed = math.random, math.randomseed

local ARGUMENT_ERROR = "ERR Lua redis lib command arguments must be strings or integers"
local OUT_OF_MEMORY = "not enough memory" -- Lua's own error for a failed allocation.
local SCRIPT = "@user_script"
local ONLY_IN_REDIS = {
  bit = true, cmsgpack = true, collectgarbage = true, coroutine = true, gcinfo = true, getfenv = true, load = true,
  loadstring = true, setfenv = true, struct = true,
}

-- Lua 5.1 does not collect garbage when an allocation fails, and its incremental steps ignore the size of allocations.
-- With these settings, it runs a whole cycle whenever the memory in use has grown by half.
collectgarbage("setstepmul", 0)
collectgarbage("setpause", 150)

-- A tail call such as `return redis.call(...)` removes the script's frame, so errors report this line instead.
local library_line = 1

-- Return the line that the script is executing, and whether the script itself called the current function.
local function script_line()
  local is_direct = true
  for level = 2, math.huge do
    local frame = getinfo(level, "Sl")
    if not frame or frame.what == "tail" then
      return library_line, is_direct
    elseif frame.source == SCRIPT then
      return frame.currentline, is_direct
    end
    is_direct = is_direct and frame.what ~= "C"
  end
end

-- Raise an error as a library function written in C does.
local function raise(message)
  local line, is_direct = script_line()
  error(is_direct and format("user_script:%d: %s", line, message) or message, 0)
end

local function check(condition, message)
  if not condition then
    error({ err = "ERR " .. message })
  end
end

local function error_text(value)
  local text = type(value) == "table" and rawget(value, "err")
  return type(text) == "string" and text
end

local function is_text(value)
  return type(value) == "string" or type(value) == "number"
end

-- Python must not allocate Lua values under the memory limit, because lupa cannot recover from a failed allocation.
local function call_python(callback, ...)
  limit_memory(0)
  local succeeded, value = pcall(callback, ...)
  limit_memory(memory_bytes_max)
  check(succeeded and value ~= nil, "the gateway stopped the script")
  return value
end

-- The error is logged, so the name of the feature must contain no string from the script.
local function unsupported(feature)
  local text = "ERR the script wrote nothing, because " .. feature .. " is not supported"
  call_python(on_unsupported, text)
  error({ err = text })
end

local function command(...)
  local count, arguments, bytes = select("#", ...), { ... }, 0
  if count == 0 then
    return { err = "ERR Please specify at least one argument for this redis lib call" }
  end
  for index = 1, count do
    local argument = arguments[index]
    if type(argument) == "number" then
      arguments[index] = format("%.17g", argument)
    elseif type(argument) ~= "string" then
      return { err = ARGUMENT_ERROR }
    end
    bytes = bytes + #arguments[index]
  end
  if bytes > memory_bytes_max then -- Lua stores equal strings once, but Python would copy each.
    error(OUT_OF_MEMORY, 0)
  end
  return (call_python(on_command, unpack(arguments)))
end

local redis = {
  pcall = command,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = "7.0.15", REDIS_VERSION_NUM = 0x07000f,
}

function redis.call(...)
  local reply = command(...)
  if error_text(reply) then
    error(reply)
  end
  return reply
end

local function reply_table(field, ...)
  if select("#", ...) ~= 1 or type((...)) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  return { [field] = (...) }
end

function redis.status_reply(...)
  return reply_table("ok", ...)
end

function redis.error_reply(...)
  local text = match(reply_table("err", ...).err, "^%-?([^%z]*)")
  local code, message = match(text, "^([^ ]*) (.*)")
  return { err = (code or "ERR") .. " " .. match(message or text, "^[\r\n]*(.-)[\r\n]*$") }
end

function redis.sha1hex(...)
  check(select("#", ...) == 1, "wrong number of arguments")
  return (call_python(on_sha1hex, is_text((...)) and tostring((...)) or ""))
end

-- The message is discarded, because it may contain keys and values, which are never logged.
function redis.log(...)
  check(select("#", ...) >= 2, "redis.log() requires two arguments or more.")
  local level = tonumber((...))
  check(level, "First argument must be a number (log level).")
  check(level > -1 and level < 4, "Invalid debug level.")
end

function redis.replicate_commands()
  return true
end

function redis.set_repl(flags)
  if tonumber(flags) ~= 3 then
    unsupported("redis.set_repl(" .. tostring(tonumber(flags)) .. ")")
  end
end

function redis.setresp(version)
  if tonumber(version) ~= 2 then
    unsupported("redis.setresp(" .. tostring(tonumber(version)) .. ")")
  end
end

for _, name in ipairs({ "acl_check_cmd", "breakpoint", "debug" }) do
  redis[name] = function() unsupported("redis." .. name) end
end

-- As in Redis, pcall returns the text of a command's error instead of its table.
local function protected_results(succeeded, ...)
  if succeeded then
    return true, ...
  end
  return false, error_text((...)) or (...)
end

-- Every run of a call must draw the same numbers, or the runs that are repeated would bias them. C's generator has only
-- a 32-bit seed, so random IDs would collide. This is L'Ecuyer's combined generator, whose products fit a double.
function math.random(...)
  local is_valid, problem = pcall(c_random, ...)
  if not is_valid then
    raise((gsub(problem, "'%?'", "'random'")))
  end
  state1 = state1 * 40014 % 2147483563
  state2 = state2 * 40692 % 2147483399
  local fraction = (state1 - state2) % 2147483562 / 2147483562
  local first, last = ...
  if not first then
    return fraction
  end
  local low, high = last and floor(first) or 1, floor(last or first)
  return low + floor(fraction * (high - low + 1))
end

function math.randomseed(seed)
  c_randomseed(seed)
  state1, state2 = c_random(2 ^ 30), c_random(2 ^ 30)
end

string.dump = function() unsupported("string.dump") end

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, math = math,
  next = next, pairs = pairs, rawequal = rawequal, rawget = rawget, rawset = rawset, select = select,
  setmetatable = setmetatable, string = string, table = table, tonumber = tonumber, tostring = tostring, type = type,
  unpack = unpack, xpcall = xpcall,
  pcall = function(...) return protected_results(pcall(...)) end,
}

local cjson -- Loaded on first use.

setmetatable(globals, {
  __index = function(_, name)
    library_line = getinfo(2, "l").currentline
    if name == "redis" then
      return redis
    elseif name == "cjson" then
      cjson = cjson or assert(loadstring(cjson_bytecode))(raise, unsupported)
      return cjson
    elseif ONLY_IN_REDIS[name] then
      unsupported(name)
    end
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

globals._G = setmetatable({}, {
  __index = globals,
  __newindex = function() error("Attempt to modify a readonly table", 2) end,
  __metatable = false,
})

-- Return the text of an error. The conversion of a table or a string could run more of the script.
local function describe(value)
  return type(value) == "table" and "unknown error" or type(value) == "string" and value or tostring(value)
end

-- Return the outcome, then the script's value or the text of its error, and then the line of the error.
local function run(body, keys, values, only_compiles)
  local script, problem = loadstring(" " .. body, SCRIPT) -- The space prevents Lua from accepting bytecode.
  if not script then
    return "invalid", problem, 0
  elseif only_compiles then
    return "returned", nil, 0
  end
  globals.KEYS, globals.ARGV = keys, values
  setfenv(script, globals._G)
  local line
  local function on_error(raised) -- Lua does not call this after a failed allocation.
    line = script_line()
    return raised
  end
  limit_memory(memory_bytes_max)
  local succeeded, value = xpcall(script, on_error)
  limit_memory(0)
  if succeeded then
    return "returned", value, 0
  elseif value == OUT_OF_MEMORY then
    return "out of memory", nil, 0
  end
  local text = error_text(value) or "ERR " .. describe(value)
  return "failed", text, line or library_line
end

return run, rawget
