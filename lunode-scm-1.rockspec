-- For a stock Lua 5.4, in a checkout:
--   luarocks --lua-version 5.4 make
-- The modules go where that Lua finds them, the binary into the tree's bin. `./dev build` installs what a build needs.
rockspec_format = "3.0"
package = "lunode"
version = "scm-1"
source = { url = "git+file://." }
description = { summary = "The Lua-scriptable network node", license = "BSD-2-Clause" }
dependencies = { "lua >= 5.4, < 5.5" }
build = {
  type = "command",
  build_command = "cmake -S . -B build/rock -DCMAKE_BUILD_TYPE=Release -DBUILD_TESTING=OFF -DCMAKE_INSTALL_LIBDIR=lib && cmake --build build/rock -j 2 --target lunode lunode_module",
  install_command = [[
    cmake --install build/rock --component runtime --prefix "$(PREFIX)/all" &&
    mkdir -p "$(LUADIR)" "$(LIBDIR)" "$(BINDIR)" &&
    cp -R "$(PREFIX)/all/share/lua/5.4/." "$(LUADIR)" &&
    cp -R "$(PREFIX)/all/lib/lua/5.4/." "$(LIBDIR)" &&
    cp "$(PREFIX)/all/bin/lunode" "$(BINDIR)" && rm -r "$(PREFIX)/all"]],
}
