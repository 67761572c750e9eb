-- Lets --config take a redis.conf. The modules that translate it are loaded only if the file is not plain Lua.

---@param text string
---@param path string
---@param is_kv? boolean  the file is for `lunode kv`, and not for a service
---@return lunode.options.config_entry[]? entries, string? err
return function(text, path, is_kv)
  if require("lunode.kv.node.rewrite").is_of_redis(text) then
    return require("lunode.kv.node.redis_conf").entries(text, path, is_kv)
  end
end
