-- Starts Debian's nginx with its Lua module.

local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

local CONFIG = [[
load_module /usr/lib/nginx/modules/ndk_http_module.so;
load_module /usr/lib/nginx/modules/ngx_http_lua_module.so;
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
  access_log off;
  lua_socket_log_errors off;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server {
    listen 127.0.0.1:%d;
    location / { content_by_lua_block { %s } }
  }
}]]

---@param code string  Lua that answers every request
---@return string url
function M.start(code)
  local dir, port = tmp.dir(), ports.free()
  tmp.write(dir .. "/nginx.conf", CONFIG:format(port, code))
  local nginx = process.start { "/usr/sbin/nginx", "-p", dir, "-e", "stderr", "-c", "nginx.conf" }
  wait.till(function()
    assert(nginx:is_alive(), nginx:stderr())
    return tmp.read(dir .. "/nginx.pid")
  end)
  return "http://127.0.0.1:" .. port
end

return M
