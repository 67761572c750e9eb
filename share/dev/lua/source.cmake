# The Lua 5.4 that is inside the binary. It is compiled from source on every system, because Debian 12's library is
# 5.4.4, which miscompiles a `break` in a loop that has both a closure and a value to close.

set(OLDEST_LUA 5.4.7)
set(DOWNLOADED_LUA ${CMAKE_SOURCE_DIR}/build/lua-source)
set(LUNODE_LUA_SOURCE ${DOWNLOADED_LUA} CACHE PATH "The src directory of Lua ${OLDEST_LUA} or a later 5.4")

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

inspect_lua()
if(NOT IS_LUA_USABLE AND LUNODE_LUA_SOURCE STREQUAL DOWNLOADED_LUA AND "$ENV{LUNODE_NO_INSTALL}" STREQUAL "")
  message(STATUS "Downloading Lua's source into ${DOWNLOADED_LUA}")
  execute_process(COMMAND ${CMAKE_SOURCE_DIR}/share/dev/fetch-lua ${DOWNLOADED_LUA} INPUT_FILE /dev/null)
  inspect_lua()
endif()
if(NOT IS_LUA_USABLE)
  message(FATAL_ERROR "lunode needs the source of Lua ${OLDEST_LUA} or a later 5.4:\n"
                      "  ${LUNODE_LUA_SOURCE} has ${LUA_RELEASE}\n"
                      "On Debian, download it with:\n"
                      "  share/dev/fetch-lua ${LUNODE_LUA_SOURCE}\n"
                      "LUNODE_MIRROR names another Debian mirror. Otherwise, unpack a release from "
                      "https://www.lua.org/ftp/ and copy its src directory to that path.")
endif()
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${LUNODE_LUA_SOURCE}/lua.h)

# Debian's luaconf.h takes the directory of the system's C modules from this header.
file(CONFIGURE OUTPUT lua/lua5.4-deb-multiarch.h CONTENT "#define DEB_HOST_MULTIARCH \"@CMAKE_LIBRARY_ARCHITECTURE@\"\n" @ONLY)
set(LUA_INCLUDE_DIRS ${LUNODE_LUA_SOURCE} ${CMAKE_BINARY_DIR}/lua)

file(GLOB LUA_SOURCES ${LUNODE_LUA_SOURCE}/l*.c)
list(FILTER LUA_SOURCES EXCLUDE REGEX "/luac?\\.c$")
set(LUA_DEFINITIONS LUA_USE_LINUX LUA_COMPAT_5_3)
