# Plain Lua, for the untuned binary and the fuzz targets. Like a system's library, it is optimized and has no sanitizers
# in every kind of build. In a directory of its own, it does not get the options that tuning.cmake sets for its files.

add_library(lua STATIC EXCLUDE_FROM_ALL ${LUA_SOURCES})
target_include_directories(lua PRIVATE ${LUA_INCLUDE_DIRS})
target_compile_definitions(lua PRIVATE ${LUA_DEFINITIONS})
target_compile_options(lua PRIVATE -O2 -fno-lto -fno-semantic-interposition) # --wrap needs ordinary objects
target_link_libraries(lua PUBLIC m ${CMAKE_DL_LIBS})
