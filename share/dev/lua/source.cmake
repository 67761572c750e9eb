# The Lua 5.4 that is inside the binary. It is compiled from source on every system, because the libraries of Debian 12
# and 13 compile some programs wrongly: see spec/project/compiler_spec.lua.

set(OLDEST_LUA 5.4.9)

# Sets LUA_RELEASE to the release in LUNODE_LUA_SOURCE, and IS_LUA_USABLE.
macro(inspect_lua)
  set(LUA_RELEASE "no Lua source")
  if(EXISTS ${LUNODE_LUA_SOURCE}/lua.h AND EXISTS ${LUNODE_LUA_SOURCE}/lvm.c)
    file(STRINGS ${LUNODE_LUA_SOURCE}/lua.h parts REGEX "^#define LUA_VERSION_(MAJOR|MINOR|RELEASE)(_N)?[ \t]+\"?[0-9]")
    list(TRANSFORM parts REPLACE "[^0-9]" "")
    list(JOIN parts . LUA_RELEASE)
  endif()
  set(IS_LUA_USABLE OFF)
  if(LUA_RELEASE VERSION_GREATER_EQUAL OLDEST_LUA AND LUA_RELEASE VERSION_LESS 5.5)
    set(IS_LUA_USABLE ON)
  endif()
endmacro()

set(LUNODE_LUA_SOURCE ${CMAKE_SOURCE_DIR}/build/lua-source CACHE PATH "The src directory of Lua ${OLDEST_LUA} or a later 5.4")
inspect_lua()
if(NOT IS_LUA_USABLE)
  download_source(lua ${LUNODE_LUA_SOURCE})
  inspect_lua()
endif()
if(NOT IS_LUA_USABLE)
  refuse_source(lua ${LUNODE_LUA_SOURCE} "Lua ${OLDEST_LUA} or a later 5.4" "${LUA_RELEASE}" https://www.lua.org/ftp/)
endif()
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${LUNODE_LUA_SOURCE}/lua.h)

set(LUA_INCLUDE_DIRS ${LUNODE_LUA_SOURCE})
file(GLOB LUA_SOURCES ${LUNODE_LUA_SOURCE}/l*.c)
list(FILTER LUA_SOURCES EXCLUDE REGEX "/luac?\\.c$")

configure_file(share/dev/lua/search_paths.h.in lua/search_paths.h @ONLY)
set(LUA_DEFINITIONS LUA_USE_LINUX LUA_COMPAT_5_3 "LUA_USER_H=\"${CMAKE_BINARY_DIR}/lua/search_paths.h\"")
