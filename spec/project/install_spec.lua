local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

describe("an installation", function()
  local prefix

  local function installed(...)
    for _, path in ipairs { ... } do
      assert.equal(0, (process.run { "test", "-f", prefix .. path }), path)
    end
  end

  -- Sanitizers of a debug build have to be in programs that are not ours, too.
  local function sanitizer_of(path)
    local _, libraries = process.run { "ldd", path }
    return libraries:match("libasan[^ ]* => (/%S+)")
  end

  setup(function()
    prefix = tmp.dir() .. "/at first"
    local build = lunode.bin:gsub("/bin/[^/]*$", "")
    local code, out, err = process.run { "cmake", "--install", build, "--prefix", prefix }
    assert.equal(0, code, out .. err)
    -- It works where it is, not only where it was put.
    local moved = prefix:gsub("at first$", "later")
    assert.equal(0, (process.run { "mv", prefix, moved }))
    prefix = moved
  end)

  it("has each thing in its place", function()
    installed("/bin/lunode", "/share/lua/5.4/lunode/cli.lua", "/share/lua/5.4/lunode/cli/kv.lua",
      "/share/lua/5.4/lunode/page/index.html", "/share/lua/5.4/lunode_bytecode/cli.kv.luac")
    installed "/share/lua/5.4/lunode/cli/deploy.lua" -- that of an earlier installation would hide a deploy/init.lua
    installed("/lib/lua/5.4/lunode.so", "/include/lunode/loop.h", "/share/man/man1/lunode.1")
    installed("/share/doc/lunode/LICENSE", "/share/doc/lunode/examples/echo_server.lua")
  end)

  it("has a lunode that works from any directory", function()
    local script = tmp.write(tmp.dir() .. "/s.lua", 'print(package.searchpath("lunode.cli", package.path))')
    local code, out, err = process.run { prefix .. "/bin/lunode", "run", script, cwd = "/" }
    assert.same({ 0, "" }, { code, err })
    assert.equal(prefix .. "/bin/../share/lua/5.4/lunode/cli.lua\n", out)
  end)

  it("names the characters that its path must not have", function()
    local bin = tmp.dir() .. "/why?"
    assert.equal(0, (process.run { "install", "-D", "-t", bin, prefix .. "/bin/lunode" }))
    local code, _, err = process.run { bin .. "/lunode", "version" }
    assert.equal(1, code)
    assert.matches("move lunode to a path without ; or ?", err, 1, true)
  end)

  it("has the reference for the prompt's help", function()
    local code, out, err = process.run { prefix .. "/bin/lunode", "repl", "-e", "help(task.sleep)", cwd = "/" }
    assert.same({ 0, "" }, { code, err })
    assert.matches("^task.sleep%(seconds%)\n", out)
  end)

  it("has what few need where its binary finds it", function()
    installed "/lib/lua/5.4/lunode/edit.so"
    local code, out, err = process.run {
      prefix .. "/bin/lunode", "repl", "-e", 'package.searchpath("lunode.edit", package.cpath)', cwd = "/",
    }
    assert.same({ 0, "" }, { code, err })
    assert.equal(('"%s/bin/../lib/lua/5.4/lunode/edit.so"\n'):format(prefix), out)
  end)

  -- What a stock lua5.4 prints that finds its modules below `tree`.
  local function stock(tree, script)
    local code, out, err = process.run {
      "lua5.4", "-e", script, cwd = "/",
      env = {
        LUA_PATH = tree .. "/share/lua/5.4/?.lua",
        LUA_CPATH = tree .. "/lib/lua/5.4/?.so",
        LD_PRELOAD = sanitizer_of(tree .. "/lib/lua/5.4/lunode.so") or false,
        ASAN_OPTIONS = "detect_leaks=0", -- lua5.4's own are not ours
      },
    }
    assert.same({ 0, "" }, { code, err })
    return out
  end

  local USE = [[
    local loop = require "lunode.loop"
    require "lunode.tcp_server"
    assert(#require("lunode.mac").of("a secret", "a text") == 32)
    assert(#require("lunode.crypto").digest("md5", require("lunode.compress").snappy "a text") == 16)
    loop.timer(0.001, function() print("a timer") end)
    loop.run()
    print(require("lunode.task").run(function() return "a task" end))
  ]]

  it("has modules for the stock lua5.4", function()
    assert.equal("a timer\na task\n", stock(prefix, USE))
  end)

  it("comes from a git URL through luarocks, too", function()
    if process.run { "sh", "-c", "command -v luarocks git" } ~= 0 then
      return pending "there is no luarocks, or no git"
    end
    local dir = tmp.dir()
    -- To compile all anew takes minutes: the build is the one that is tested. And luarocks starts some programs for
    -- each file: those of a few modules will do.
    local build = lunode.bin:gsub("/bin/[^/]*$", "")
    local cmake = select(2, process.run { "sh", "-c", "command -v cmake" }):gsub("\n", "")
    tmp.write(dir .. "/cmake", ([[
      #!/bin/sh
      [ "$1" = --install ] || exit 0
      shift 2
      %s --install '%s' "$@"
      for to; do :; done # --prefix is the last
      cd "$to/share/lua/5.4/lunode" && rm -r cli http kv raft redis repl rpc service sim test
      find ../lunode_bytecode -name '*.luac' ! -name 'task*' -delete
    ]]):gsub("^%s+", ""):format(cmake, build))
    local code, out, err = process.run { "sh", "-ec", [[
      chmod 755 cmake
      mkdir source rocks
      cp "$1"/lunode-scm-1.rockspec source
      git -C source init -q
      git -C source add .
      git -C source -c user.name=a -c user.email=a@b.example commit -qm one
      export PATH="$PWD:$PATH"
      luarocks --lua-version 5.4 new_version --dir . source/lunode-scm-1.rockspec scm "git+file://$PWD/source"
      luarocks --lua-version 5.4 --tree "$PWD/rocks" install --deps-mode none ./lunode-scm-1.rockspec
    ]], "sh", (select(2, process.run { "pwd" }):gsub("\n", "")), cwd = dir, env = { HOME = dir } }
    assert.equal(0, code, out .. err)
    assert.equal("a timer\na task\n", stock(dir .. "/rocks", USE))
    assert.is_string(tmp.read(dir .. "/rocks/share/lua/5.4/lunode_bytecode/task.scheduler.luac"))
    code, out = process.run { dir .. "/rocks/bin/lunode", "version", cwd = "/" }
    assert.equal(0, code)
    assert.equal(select(2, lunode.run { "version" }), out)
  end)

  it("has the types of all modules where LuaLS finds them", function()
    local types = prefix .. "/share/lunode/types/"
    local all = assert(tmp.read(types .. "lunode.meta.lua"))
    local count = 0
    for name in assert(all:match "\nreturn {(.*)}"):gmatch "([%w_]+) = " do
      local text = assert(tmp.read(types .. "lunode/" .. name .. ".lua"), name)
      local class = text:match "%-%-%-@type (lunode%.[%w_]+)\n"
      assert.is_truthy(class and all:find("---@class " .. class .. "\n", 1, true), name)
      count = count + 1
    end
    assert.is_true(count > 20)
  end)

  it("has pages whose links work", function()
    local doc = prefix .. "/share/doc/lunode/"
    local _, pages = process.run { "find", doc, "-name", "*.md" }
    local links = 0
    for page in pages:gmatch "[^\n]+" do
      for link in assert(tmp.read(page)):gmatch "%]%(([^)#%s]+)[^)%s]*%)" do
        if not link:find "^%a+:" then
          local to = page:gsub("[^/]*$", "") .. link
          assert(io.open(to), ("%s has a link to %s"):format(page, link)):close()
          links = links + 1
        end
      end
    end
    assert.is_true(links > 50)
  end)

  it("completes verbs and options in bash, and zsh can read its completions", function()
    local function complete(...)
      local code, out, err = process.run { "bash", "-ec", [[
        source "$1"
        shift
        COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
        complete -p lunode | grep -q -- '-F _lunode'
        _lunode "$1"
        echo "${COMPREPLY[*]}"
      ]], "bash", prefix .. "/share/bash-completion/completions/lunode", prefix .. "/bin/lunode", ... }
      assert.same({ 0, "" }, { code, err })
      return (out:gsub("\n$", ""))
    end
    assert.equal("reload repl restore", complete "re")
    assert.equal("--maxclients --maxmemory-clients", complete("kv", "--max"))
    assert.equal("transfer", complete("cluster", "tr"))
    assert.equal("", complete("backup", ""))
    local zsh = prefix .. "/share/zsh/site-functions/_lunode"
    local script = 'command -v zsh >/dev/null || exit 0; exec zsh -n "$1"'
    assert.same({ 0, "", "" }, { process.run { "sh", "-c", script, "sh", zsh } })
  end)

  it("has a unit that systemd can read", function()
    if process.run { "sh", "-c", "command -v systemd-analyze" } ~= 0 then
      return pending "there is no systemd-analyze"
    end
    local text = assert(tmp.read(prefix .. "/lib/systemd/system/lunode@.service"))
    local unit = tmp.write(tmp.dir() .. "/lunode@one.service", (text:gsub("ExecStart=%S+", function()
      return "ExecStart=" .. lunode.bin
    end)))
    local code, out, err = process.run { "systemd-analyze", "verify", "--man=no", unit }
    assert.same({ 0, "" }, { code, out })
    assert.is_nil(err:find("lunode@", 1, true), err)
  end)

  -- Compiles a program against the library, runs it, and tells what it prints.
  local function compile_and_run(command, library, source)
    local dir = tmp.dir()
    tmp.write(dir .. "/program.c", source)
    tmp.write(dir .. "/program.cc", source)
    tmp.write(dir .. "/CMakeLists.txt", [[
      cmake_minimum_required(VERSION 3.25)
      project(program LANGUAGES CXX)
      find_package(lunode 0.1 REQUIRED) # programs written for an earlier release still build
      add_executable(program program.cc)
      target_link_libraries(program lunode::lunode)
    ]])
    local sanitize = sanitizer_of(library .. "/liblunode.so") and "-fsanitize=address,undefined" or ""
    local code, out, err = process.run { "sh", "-ec", command, cwd = dir, env = {
      PKG_CONFIG_PATH = library .. "/pkgconfig", SANITIZE = sanitize, CXXFLAGS = sanitize, PREFIX = prefix,
    } }
    assert.equal(0, code, out .. err)
    local _, needed = process.run { "ldd", dir .. "/program", env = { LD_LIBRARY_PATH = library } }
    assert.is_truthy(needed:find("liblunode.so.2 => [^\n]*later/lib"), needed)
    code, out, err = process.run { dir .. "/program", env = { LD_LIBRARY_PATH = library } }
    assert.same({ 0, "" }, { code, err })
    return out
  end

  describe("has a C library", function()
    local library, headers = nil, {}
    local PROGRAM = [[
      #include <stdio.h>
      int main(void) {
          struct ln_loop *loop;
          int status = ln_loop_open(&loop);
          if (status == LN_OK) {
              ln_loop_run(loop);
              ln_loop_close(loop);
          }
          puts(ln_status_name(status));
      }
    ]]

    setup(function()
      local _, found = process.run { "find", prefix, "-name", "lunode.pc" }
      library = found:match "^(.*)/pkgconfig/lunode.pc\n$"
      for header in select(2, process.run { "ls", prefix .. "/include/lunode" }):gmatch "%S+%.h" do
        headers[#headers + 1] = ("#include <lunode/%s>\n"):format(header)
      end
      assert.is_true(#headers > 5)
    end)

    it("with pkg-config, and headers with and without its name in front", function()
      local command = "cc -std=c11 -Wall -Werror $SANITIZE -o program program.c $(pkg-config --cflags --libs lunode)"
      assert.equal("OK\n", compile_and_run(command, library, table.concat(headers) .. PROGRAM))
      assert.equal("OK\n", compile_and_run(command, library, '#include "loop.h"\n' .. PROGRAM))
    end)

    it("that a program in C++ finds through CMake", function()
      if process.run { "sh", "-c", "command -v g++" } ~= 0 then
        return pending "there is no g++"
      end
      local command = 'cmake -S . -B . -DCMAKE_PREFIX_PATH="$PREFIX" && cmake --build .'
      assert.equal("OK\n", compile_and_run(command, library, table.concat(headers) .. PROGRAM))
    end)
  end)
end)
