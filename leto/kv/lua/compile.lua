-- A compiler that can be stopped. `compiler.py` runs it in a temporary runtime.
--
-- Lua's parser compiles its input while it reads it, so the reader function gets control after each
-- piece of the source, and can abort the compilation.

local source, name, piece_bytes, is_too_slow = ...
local position = 1

local function read_piece()
  if is_too_slow() then error('too much time', 0) end
  position = position + piece_bytes
  return source:sub(position - piece_bytes, position - 1)
end

-- Return the bytecode, or nil and an error message.
return function()
  -- Without `pcall`, lupa's error handler would add a traceback to the reader's error.
  local _, chunk, message = pcall(load, read_piece, name)
  source = nil
  collectgarbage()
  return chunk and string.dump(chunk), message
end
