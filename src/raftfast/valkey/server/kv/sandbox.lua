-- Compiles a script with the globals that it may use. Returns a function that runs it and returns its encoded reply,
-- or nil and the compiler's message.

local source, keys, arguments, run_command, sha1hex, cjson, encode_reply = ...
local find, format, match, sub, abs = string.find, string.format, string.match, string.sub, math.abs

local BAD_ARGUMENTS = 'ERR wrong number or type of arguments'

local function is_one_string(...)
    return select('#', ...) == 1 and type(...) == 'string'
end

local redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
}

function redis.pcall(...)
    if select('#', ...) == 0 then return {err = 'ERR Please specify at least one argument for this call'} end
    local line = {...}
    for index = 1, select('#', ...) do
        local word = line[index]
        if type(word) == 'number' then
            if word % 1 == 0 and abs(word) <= 2 ^ 62 then line[index] = word == 0 and '0' or format('%.0f', word) end
        elseif type(word) ~= 'string' then
            return {err = 'ERR Command arguments must be strings or integers'}
        end
    end
    return run_command(line)
end

local protected_call = redis.pcall

function redis.call(...)
    local reply = protected_call(...)
    if type(reply) == 'table' and reply.err then error(reply) end
    return reply
end

function redis.sha1hex(...)
    if select('#', ...) ~= 1 then error({err = 'ERR wrong number of arguments'}) end
    local text = ...
    if type(text) == 'number' then text = tostring(text) end
    return sha1hex(type(text) == 'string' and text or '')
end

-- The first word is the code of the error. A single word gets the code ERR.
function redis.error_reply(...)
    if not is_one_string(...) then return {err = BAD_ARGUMENTS} end
    local text = match(..., '^%-?(%Z*)')
    local code, message = match(text, '^([^ ]*) (.*)')
    message = message or text
    return {err = (code or 'ERR') .. ' ' .. (match(message, '^.*[^\r\n]', find(message, '[^\r\n]')) or '')}
end

function redis.status_reply(...)
    return is_one_string(...) and {ok = ...} or {err = BAD_ARGUMENTS}
end

function redis.log() end
function redis.set_repl() end
function redis.replicate_commands() return true end

-- The script never sees the real globals, because `lupa` itself relies on them.
local globals = {
    KEYS = keys, ARGV = arguments, redis = redis, server = redis, cjson = cjson, os = {clock = os.clock},
    math = math, string = string, table = table, _VERSION = _VERSION,
}
for _, name in ipairs({
    'assert', 'error', 'getmetatable', 'ipairs', 'next', 'pairs', 'rawequal', 'rawget', 'rawset', 'select',
    'setmetatable', 'tonumber', 'tostring', 'type', 'unpack', 'xpcall',
}) do globals[name] = _G[name] end
globals._G = globals
string.dump = nil

-- Returns the text of an error that is a table, or nil if it has none.
local function text_of(fault)
    local text = fault.err
    return (type(text) == 'string' or type(text) == 'number') and text or nil
end

local function with_text(is_done, ...)
    if is_done then return true, ... end
    local fault = ...
    return false, type(fault) == 'table' and text_of(fault) or fault
end

function globals.pcall(...)
    return with_text(pcall(...))
end

function globals.loadstring(text, name)
    if sub(text, 1, 1) == '\27' then return nil, 'only text can be loaded' end
    local chunk, fault = loadstring(text, name)
    if not chunk then return nil, fault end
    return setfenv(chunk, globals)
end

setmetatable(globals, {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
    __newindex = function() error('Attempt to modify a readonly table', 2) end,
})

local function describe(fault)
    if type(fault) ~= 'table' then return 'ERR ' .. tostring(fault) end
    return tostring(text_of(fault) or 'ERR unknown error')
end

if sub(source, 1, 2) == '#!' then return nil, 'a first line with #! is not supported' end
local script, message = globals.loadstring(source, '@user_script')
if not script then return nil, message end

local function run(resp3)
    local is_done, result = pcall(script)
    if is_done then return encode_reply(result, resp3) end
    local is_described, text = pcall(describe, result)
    return encode_reply({err = is_described and text or 'ERR unknown error'}, resp3)
end

return run, nil
