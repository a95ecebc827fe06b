-- Prepares the globals of an interpreter, and returns the function that runs a script.
--
-- The time limit cannot interrupt a C function, so those that could run for long are replaced.

local host = ...
local error, select, tonumber, type = error, select, tonumber, type
local loadstring, setfenv, setmetatable = loadstring, setfenv, setmetatable
local raw_pcall, raw_xpcall, raw_unpack = pcall, xpcall, unpack
local concat, insert, sort = table.concat, table.insert, table.sort
local rep, sub, search = string.rep, string.sub, host.search

for _, name in ipairs {
  "coroutine", "dofile", "getfenv", "load", "loadfile", "loadstring", "newproxy", "print",
  "setfenv",
} do
  _G[name] = nil
end
string.dump, string.gfind, table.foreach, table.foreachi = nil

local function caught(ok, ...)
  if ok then return true, ... end
  return false, host.catch((...)) or (...)
end

function pcall(...) return caught(raw_pcall(...)) end

-- The original would run the handler inside the time limit's hook, where hooks are off.
function xpcall(body, handler)
  local function handled(ok, ...)
    if ok then return true, ... end
    return false, (handler(...))
  end
  return handled(caught(raw_pcall(body)))
end

local function index(value)
  local number = tonumber(value)
  if number and not (number > -2 ^ 16 and number < 2 ^ 30) then error("index out of range", 3) end
  return value
end

function unpack(list, first, last) return raw_unpack(list, index(first), index(last or #list)) end

function table.insert(list, ...)
  if select("#", ...) > 1 then
    index((...))
    -- A table with holes can claim any length.
    if #list > 2 ^ 21 then error("the table is too long", 2) end
  end
  return insert(list, ...)
end

local remove = table.remove
function table.remove(list, ...)
  if #list > 2 ^ 21 then error("the table is too long", 2) end
  return remove(list, ...)
end

function table.sort(list, less)
  return sort(list, function(a, b)
    if less then return less(a, b) end
    return a < b
  end)
end

function string.rep(text, count) return text == "" and "" or rep(text, count) end

-- Turns the results of `search` into the captures, or the whole match if there are none.
local function captures(text, first, last, ...)
  if not first then return nil end
  if select("#", ...) == 0 then return sub(text, first, last) end
  return ...
end

string.find = search

function string.match(text, pattern, start) return captures(text, search(text, pattern, start)) end

function string.gmatch(text, pattern)
  local start, length = 1, #(text .. "")
  if sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end

  local function advance(first, last, ...)
    if first then start = (last < first and first or last) + 1 end
    return captures(text, first, last, ...)
  end
  return function()
    if start <= length + 1 then return advance(search(text, pattern, start)) end
  end
end

local function replacement(rule, whole, ...)
  if type(rule) == "function" then return rule(...) or whole end
  if type(rule) == "table" then return rule[(...)] or whole end

  local parts, start = {}, 1
  while true do
    local first, last, escaped = search(rule, "%%(.)", start)
    if not first then return concat(parts) .. sub(rule, start) end
    local number = tonumber(escaped)
    if number and number > select("#", ...) then error("invalid capture index", 3) end
    parts[#parts + 1] = sub(rule, start, first - 1)
    parts[#parts + 1] = number and select(number + 1, whole, ...) or escaped
    start = last + 1
  end
end

function string.gsub(text, pattern, rule, limit)
  local parts, count, copied, start, length = {}, 0, 0, 1, #(text .. "")
  limit = tonumber(limit) or length + 1
  if limit > 1 and sub(pattern, 1, 1) == "^" then limit = 1 end

  while count < limit and start <= length + 1 do
    local found = { search(text, pattern, start) }
    local first, last = found[1], found[2]
    if not first then break end
    parts[#parts + 1] = sub(text, copied + 1, first - 1)
    parts[#parts + 1] = replacement(rule, sub(text, first, last), captures(text, raw_unpack(found)))
    count, copied, start = count + 1, last, (last < first and first or last) + 1
  end
  return concat(parts) .. sub(text, copied + 1), count
end

-- A script that tunes the collector must be its interpreter's last.
local raw_collectgarbage, is_reusable = collectgarbage, true
function collectgarbage(...)
  is_reusable = false
  return raw_collectgarbage(...)
end

cjson = { encode = host.encode, decode = host.decode, null = host.null }

redis = {
  sha1hex = host.sha1hex,
  status_reply = function(text) return { ok = text } end,
  error_reply = function(text)
    if sub(text, 1, 1) == "-" then text = sub(text, 2) end
    return { err = search(text, " ") and text or "ERR " .. text }
  end,
  replicate_commands = function() return true end,
  log = function() end,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
}

local guard = {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
  __newindex = function() error("Attempt to modify a readonly table", 2) end,
  __metatable = false,
}

-- Returns a function that copies a table and the tables in it. A constructor allocates a table
-- once, whereas a loop would grow it step by step.
local function copier(original)
  local function constructor(source, path)
    local fields = {}
    for name, value in pairs(source) do
      local field = path .. "." .. name
      if type(value) == "table" and value ~= original then field = constructor(value, field) end
      fields[#fields + 1] = name .. "=" .. field
    end
    return "{" .. concat(fields, ",") .. "}"
  end
  local text = "local t = ... return function() return " .. constructor(original, "t") .. " end"
  return loadstring(text)(original)
end

local new_globals, no_globals = copier(_G), {}

-- Runs a script on its own copy of the globals. `methods` is the new metatable of strings. Returns
-- whether it succeeded, its result or error, the line of the error, and whether another may follow.
return function(script, keys, arguments, methods, call, protected_call)
  local globals = new_globals()
  globals._G, globals.KEYS, globals.ARGV = globals, keys, arguments
  globals.redis.call, globals.redis.pcall = call, protected_call
  methods.__index = globals.string
  setfenv(script, setmetatable(globals, guard))

  local line
  local ok, result = raw_xpcall(script, function(failure)
    line = host.line()
    return failure
  end)
  setfenv(script, no_globals)
  return ok, result, line or 1, is_reusable
end
