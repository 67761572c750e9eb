# The JSON parser. It is compiled from source on every system, because Debian 12 does not package it.

set(OLDEST_YYJSON 0.10.0)

# Sets YYJSON_RELEASE to the release in LUNODE_YYJSON_SOURCE.
macro(inspect_yyjson)
  set(YYJSON_RELEASE "no yyjson source")
  if(EXISTS ${LUNODE_YYJSON_SOURCE}/yyjson.h AND EXISTS ${LUNODE_YYJSON_SOURCE}/yyjson.c)
    file(STRINGS ${LUNODE_YYJSON_SOURCE}/yyjson.h line REGEX "^#define YYJSON_VERSION_STRING ")
    string(REGEX MATCH "[0-9.]+" YYJSON_RELEASE "${line}")
  endif()
endmacro()

set(LUNODE_YYJSON_SOURCE ${CMAKE_SOURCE_DIR}/build/yyjson-source CACHE PATH "The src directory of yyjson ${OLDEST_YYJSON} or later")
inspect_yyjson()
if(NOT YYJSON_RELEASE VERSION_GREATER_EQUAL OLDEST_YYJSON)
  download_source(yyjson ${LUNODE_YYJSON_SOURCE})
  inspect_yyjson()
endif()
if(NOT YYJSON_RELEASE VERSION_GREATER_EQUAL OLDEST_YYJSON)
  refuse_source(yyjson ${LUNODE_YYJSON_SOURCE} "yyjson ${OLDEST_YYJSON} or later" "${YYJSON_RELEASE}"
                https://github.com/ibireme/yyjson/releases)
endif()

# Like a system's library, it is optimized and has no sanitizers in every kind of build. Lua converts the numbers.
add_library(yyjson STATIC EXCLUDE_FROM_ALL ${LUNODE_YYJSON_SOURCE}/yyjson.c)
target_include_directories(yyjson SYSTEM PUBLIC ${LUNODE_YYJSON_SOURCE})
target_compile_options(yyjson PRIVATE -O2 -fno-lto)
target_compile_definitions(yyjson PUBLIC YYJSON_DISABLE_WRITER=1 YYJSON_DISABLE_UTILS=1 YYJSON_DISABLE_NON_STANDARD=1
                                         YYJSON_DISABLE_FAST_FP_CONV=1)
# The binary exports its symbols, and a user's C module may bring another release of yyjson.
target_compile_definitions(yyjson PUBLIC yyjson_api=)
set_target_properties(yyjson PROPERTIES C_VISIBILITY_PRESET hidden)
