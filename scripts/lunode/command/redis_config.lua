-- Lets --config take a redis.conf. The modules that translate it are loaded only if the file is not plain Lua.

---@type lunode.options.other_format
return function(text, path)
  if require("lunode.kv.node.rewrite").is_of_redis(text) then
    return require("lunode.kv.node.redis_conf").entries(text, path)
  end
end
