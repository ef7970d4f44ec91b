-- Encodes the result of a script as a Valkey server does. Tables are read without their metatables.
-- Returns a function of the result and of whether the client speaks RESP3. That function returns the reply as a list:
-- a string is encoded already, and a number is a double, which the node formats.

local format, gsub, match, concat, modf = string.format, string.gsub, string.match, table.concat, math.modf

local MAX_DEPTH = 200

local function one_line(text)
    return (gsub(text, '[\r\n]', ' '))
end

-- Returns a field of a table if it has this type.
local function field(value, name, kind)
    local found = rawget(value, name)
    return type(found) == kind and found
end

local function count_keys(value)
    local count = 0
    for _ in next, value do count = count + 1 end
    return count
end

local function integer(number)
    if not (number >= -2 ^ 63 and number < 2 ^ 63) then number = -2 ^ 63 end
    if number > -1 and number < 1 then return ':0\r\n' end
    return format(':%.0f\r\n', (modf(number)))
end

return function(result, resp3)
    local pieces = {}
    local texts = {} -- what follows the last double

    local function add(text)
        texts[#texts + 1] = text
    end

    local function add_string(text, kind)
        add((kind or '$') .. #text .. '\r\n')
        add(text)
        add('\r\n')
    end

    local function flush()
        pieces[#pieces + 1] = concat(texts)
        texts = {}
    end

    -- Adds a table that stands for a single value. Returns false for any other table.
    local function add_single(value)
        local verbatim = field(value, 'verbatim_string', 'table')
        if field(value, 'err', 'string') then
            add('-' .. one_line(match(value.err, '^%Z*')) .. '\r\n')
        elseif field(value, 'ok', 'string') then
            add('+' .. one_line(match(value.ok, '^%Z*')) .. '\r\n')
        elseif field(value, 'double', 'number') then
            flush()
            pieces[#pieces + 1] = value.double
        elseif field(value, 'big_number', 'string') then
            local digits = one_line(value.big_number)
            if resp3 then add('(' .. digits .. '\r\n') else add_string(digits) end
        elseif verbatim and field(verbatim, 'format', 'string') and field(verbatim, 'string', 'string') then
            local prefix = resp3 and format('%-3.3s:', verbatim.format) or ''
            add_string(prefix .. verbatim.string, resp3 and '=')
        else
            return false
        end
        return true
    end

    local add_value

    local function add_collection(value, depth)
        if depth > MAX_DEPTH then
            add('-ERR reached lua stack limit\r\n')
        elseif field(value, 'map', 'table') then
            local count = count_keys(value.map)
            add((resp3 and '%' .. count or '*' .. 2 * count) .. '\r\n')
            for key, each in next, value.map do
                add_value(key, depth + 1)
                add_value(each, depth + 1)
            end
        elseif field(value, 'set', 'table') then
            add((resp3 and '~' or '*') .. count_keys(value.set) .. '\r\n')
            for key in next, value.set do add_value(key, depth + 1) end
        else
            local count = 0
            for index in ipairs(value) do count = index end
            add('*' .. count .. '\r\n')
            for _, each in ipairs(value) do add_value(each, depth + 1) end
        end
    end

    function add_value(value, depth)
        if type(value) == 'string' then
            add_string(value)
        elseif type(value) == 'number' then
            add(integer(value))
        elseif value == true then
            add(':1\r\n')
        elseif type(value) ~= 'table' then
            add(resp3 and '_\r\n' or '$-1\r\n')
        elseif not add_single(value) then
            add_collection(value, depth)
        end
    end

    add_value(result, 1)
    flush()
    return pieces
end
