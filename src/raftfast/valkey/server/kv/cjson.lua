-- The library `cjson` of scripts: `encode`, `decode` and `null`, as on a Valkey server with its default settings.
-- It is written in Lua, so that numbers, bytes and the order of keys pass through no other language's types.

local byte, char, find, format, gsub = string.byte, string.char, string.find, string.format, string.gsub
local match, sub, concat, floor = string.match, string.sub, table.concat, math.floor

local MAX_DEPTH = 1000
local INFINITY = math.huge

local null = newproxy()

local function fail(...)
    error(format(...), 0)
end

-- Encoding ------------------------------------------------------------------------------------------------------------

local ESCAPED = {
    ['"'] = '\\"', ['\\'] = '\\\\', ['/'] = '\\/',
    ['\b'] = '\\b', ['\f'] = '\\f', ['\n'] = '\\n', ['\r'] = '\\r', ['\t'] = '\\t',
}

local function escape(character)
    return ESCAPED[character] or format('\\u%04x', byte(character))
end

local function encode_string(text)
    return '"' .. gsub(text, '[%z\1-\31\127"\\/]', escape) .. '"'
end

local function encode_number(number)
    if number ~= number or number == INFINITY or number == -INFINITY then
        fail('Cannot serialise number: must not be NaN or Inf')
    end
    return format('%.14g', number)
end

-- Returns the highest index of a table, or 0 if the table is an object.
local function array_length(value)
    local length = 0
    local count = 0
    for key in next, value do
        if type(key) ~= 'number' or key < 1 or key ~= floor(key) then return 0 end
        if key > length then length = key end
        count = count + 1
    end
    if length > 10 and length > 2 * count then fail('Cannot serialise table: excessively sparse array') end
    return length
end

local function encode_key(key)
    if type(key) == 'string' then return encode_string(key) end
    if type(key) == 'number' then return '"' .. encode_number(key) .. '"' end
    fail('Cannot serialise %s: table key must be a number or string', type(key))
end

local function encode(value, depth)
    local kind = type(value)
    if kind == 'string' then return encode_string(value) end
    if kind == 'number' then return encode_number(value) end
    if kind == 'boolean' then return tostring(value) end
    if value == nil or value == null then return 'null' end
    if kind ~= 'table' then fail('Cannot serialise %s: type not supported', kind) end
    if depth > MAX_DEPTH then fail('Cannot serialise, excessive nesting (%d)', depth) end
    local parts = {}
    for index = 1, array_length(value) do
        parts[index] = encode(rawget(value, index), depth + 1)
    end
    if parts[1] then return '[' .. concat(parts, ',') .. ']' end
    for key, each in next, value do
        parts[#parts + 1] = encode_key(key) .. ':' .. encode(each, depth + 1)
    end
    return '{' .. concat(parts, ',') .. '}'
end

-- Decoding ------------------------------------------------------------------------------------------------------------
-- Each function gets the text and a position, and returns a value and the position behind it.

local UNESCAPED = {['"'] = '"', ['\\'] = '\\', ['/'] = '/', b = '\b', f = '\f', n = '\n', r = '\r', t = '\t'}
local WORDS = {t = {'true', true}, f = {'false', false}, n = {'null', null}}

-- A server reads numbers with `strtod`, which accepts more than JSON has. Each row is a pattern and its exponent.
local NUMBERS = {
    {'^[+-]?0[xX]%x+%.?%x*()', '^[pP][+-]?%d+()'},
    {'^[+-]?0[xX]%.%x+()', '^[pP][+-]?%d+()'},
    {'^[+-]?%d+%.?%d*()', '^[eE][+-]?%d+()'},
    {'^[+-]%.%d+()', '^[eE][+-]?%d+()'},
    {'^[+-]?[iI][nN][fF]()', '^[iI][nN][iI][tT][yY]()'},
    {'^[+-]?[nN][aA][nN]()', '^%([%w_]*%)()'},
}

local function expected(what, at)
    fail('Expected %s at character %d', what, at)
end

-- Returns the next character that is no white space, and its position.
local function peek(text, at)
    at = match(text, '^[ \t\r\n]*()', at)
    return sub(text, at, at), at
end

local function utf8(code)
    if code < 0x80 then return char(code) end
    local tail = ''
    local room = 0x40 -- the first byte holds numbers below this
    repeat
        tail = char(0x80 + code % 0x40) .. tail
        code = floor(code / 0x40)
        room = room / 2
    until code < room
    return char(0x100 - 2 * room + code) .. tail
end

local function decode_escape(text, at)
    local character = UNESCAPED[sub(text, at + 1, at + 1)]
    if character then return character, at + 2 end
    local code = tonumber(match(text, '^\\u(%x%x%x%x)', at) or expected('a valid escape code', at), 16)
    if code < 0xD800 or code > 0xDFFF then return utf8(code), at + 6 end
    local low = match(text, '^\\u([dD][c-fC-F]%x%x)', at + 6)
    if code >= 0xDC00 or not low then expected('a pair of surrogates', at) end
    return utf8(0x10000 + (code - 0xD800) * 0x400 + tonumber(low, 16) - 0xDC00), at + 12
end

local function decode_string(text, at)
    local plain, after = match(text, '^"([^"\\%z]*)"()', at)
    if plain then return plain, after end
    local parts = {}
    at = at + 1
    while true do
        local stop = find(text, '["\\%z]', at) or #text + 1
        local character = sub(text, stop, stop)
        parts[#parts + 1] = sub(text, at, stop - 1)
        if character == '"' then return concat(parts), stop + 1 end
        if character ~= '\\' then expected('the end of the string', stop) end
        parts[#parts + 1], at = decode_escape(text, stop)
    end
end

local function decode_number(text, at)
    for _, form in ipairs(NUMBERS) do
        local after = match(text, form[1], at)
        if after then
            after = match(text, form[2], after) or after
            return tonumber(sub(text, at, after - 1)), after
        end
    end
    expected('value', at)
end

local decode

local function decode_member(text, at, depth, object)
    local character, start = peek(text, at)
    if character ~= '"' then expected('object key string', start) end
    local key, after = decode_string(text, start)
    character, at = peek(text, after)
    if character ~= ':' then expected('colon', at) end
    object[key], at = decode(text, at + 1, depth + 1)
    return at
end

local function decode_element(text, at, depth, array)
    array[#array + 1], at = decode(text, at, depth + 1)
    return at
end

local function decode_table(text, at, depth, decode_item, closing)
    if depth > MAX_DEPTH then fail('Found too many nested data structures (%d) at character %d', depth, at) end
    local found = {}
    local character, after = peek(text, at + 1)
    if character == closing then return found, after + 1 end
    repeat
        character, at = peek(text, decode_item(text, at + 1, depth, found))
    until character ~= ','
    if character ~= closing then expected('comma or ' .. closing, at) end
    return found, at + 1
end

function decode(text, start, depth)
    local character, at = peek(text, start)
    if character == '"' then return decode_string(text, at) end
    if character == '{' then return decode_table(text, at, depth, decode_member, '}') end
    if character == '[' then return decode_table(text, at, depth, decode_element, ']') end
    local word = WORDS[character]
    if word and sub(text, at, at + #word[1] - 1) == word[1] then return word[2], at + #word[1] end
    return decode_number(text, at)
end

-- The library ---------------------------------------------------------------------------------------------------------

local function only_argument(name, ...)
    if select('#', ...) ~= 1 then fail("bad argument #1 to '%s' (expected 1 argument)", name) end
    return ...
end

return {
    null = null,
    encode = function(...)
        return encode(only_argument('encode', ...), 1)
    end,
    decode = function(...)
        local text = only_argument('decode', ...)
        if type(text) == 'number' then text = tostring(text) end
        if type(text) ~= 'string' then fail("bad argument #1 to 'decode' (string expected, got %s)", type(text)) end
        if find(sub(text, 1, 2), '%z') then fail('JSON parser does not support UTF-16 or UTF-32') end
        local value, after = decode(text, 1, 1)
        local character, at = peek(text, after)
        if character ~= '' and character ~= '\0' then expected('the end', at) end
        return value
    end,
}
