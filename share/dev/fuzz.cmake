# fuzzing: under libFuzzer with LUNODE_FUZZ, else the inputs in core/fuzz/corpus are tests

set(FUZZ_TARGETS
    core/fuzz/hll
    core/fuzz/length
    core/fuzz/line
    core/fuzz/log
    core/fuzz/msgpack
    core/fuzz/packed
    core/fuzz/proxy_header
    core/fuzz/resp_command
    core/fuzz/resp_reply
    bindings/fuzz/http
    bindings/fuzz/json
    bindings/fuzz/rpc)

# libFuzzer's instrumentation is slow to compile, so its build leaves out the bindings that no target uses.
if(LUNODE_FUZZ)
  set(FUZZED_SOURCES ${BINDING_SOURCES})
  list(FILTER FUZZED_SOURCES EXCLUDE REGEX "^bindings/(kv|script|service|sim|store)/")
  add_library(fuzzed_bindings STATIC EXCLUDE_FROM_ALL ${FUZZED_SOURCES})
  target_include_directories(fuzzed_bindings PUBLIC ${BINDING_FOLDERS} ${LUA_INCLUDE_DIRS})
  target_link_libraries(fuzzed_bindings PUBLIC lunode_core PRIVATE lunode_options ${BINDING_LIBRARIES})
else()
  add_library(fuzzed_bindings ALIAS lunode_bindings)
endif()

add_custom_target(fuzz)
foreach(source IN LISTS FUZZ_TARGETS)
  get_filename_component(name ${source} NAME)
  if(LUNODE_FUZZ)
    add_executable(fuzz_${name} EXCLUDE_FROM_ALL ${source}.c)
    target_link_options(fuzz_${name} PRIVATE -fsanitize=fuzzer)
    add_dependencies(fuzz fuzz_${name})
  elseif(BUILD_TESTING)
    add_executable(fuzz_${name} ${source}.c core/fuzz/replay.c)
    add_test(NAME fuzz/${name} COMMAND fuzz_${name} ${CMAKE_SOURCE_DIR}/core/fuzz/corpus/${name})
  else()
    continue()
  endif()
  target_link_libraries(fuzz_${name} PRIVATE lunode_core lunode_options)
endforeach()
foreach(name IN ITEMS http json rpc)
  if(TARGET fuzz_${name})
    target_include_directories(fuzz_${name} PRIVATE core/fuzz)
    target_compile_definitions(fuzz_${name} PRIVATE LUNODE_SOURCE="${CMAKE_SOURCE_DIR}") # where its scripts are
    target_link_libraries(fuzz_${name} PRIVATE fuzzed_bindings lua)
  endif()
endforeach()
