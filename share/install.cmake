# what is installed: the component `runtime` is all that a node and a stock lua5.4 need

set(PC_LIBDIR ${CMAKE_INSTALL_LIBDIR})
if(IS_ABSOLUTE ${PC_LIBDIR})
  file(RELATIVE_PATH PC_LIBDIR ${CMAKE_INSTALL_PREFIX} ${PC_LIBDIR})
endif()
file(RELATIVE_PATH PC_PREFIX ${CMAKE_INSTALL_PREFIX}/${PC_LIBDIR}/pkgconfig ${CMAKE_INSTALL_PREFIX})
string(REGEX REPLACE "/$" "" PC_PREFIX "${PC_PREFIX}")
configure_file(share/lunode.pc.in lunode.pc @ONLY)
configure_file(share/lunode@.service.in lunode@.service @ONLY)
configure_file(share/lunode-backup@.service.in lunode-backup@.service @ONLY)

# A man page for each verb, of what `lunode help` tells.
add_custom_command(
  OUTPUT man/lunode-kv.1
  COMMAND lunode_bare run ${CMAKE_SOURCE_DIR}/share/dev/man.lua man ${PROJECT_VERSION}
  DEPENDS lunode_bare share/dev/man.lua scripts/lunode/cli.lua scripts/lunode/cli/kv.lua scripts/lunode/kv/kind.lua VERBATIM)
add_custom_target(man_pages ALL DEPENDS man/lunode-kv.1)

# LuaLS looks for a file for each module; the types are in one.
foreach(source IN ITEMS ${BINDING_SOURCES} bindings/terminal/edit.c)
  file(STRINGS ${source} opens REGEX "^int luaopen_lunode_[a-z0-9_]+\\(lua_State \\*L\\) {")
  list(TRANSFORM opens REPLACE "^int luaopen_lunode_([a-z0-9_]+).*" "\\1")
  foreach(name IN LISTS opens)
    file(STRINGS bindings/lunode.meta.lua class REGEX "^---@class lunode.${name}(_module)?$")
    string(REPLACE "@class" "@type" type "${class}")
    file(CONFIGURE OUTPUT types/lunode/${name}.lua @ONLY
         CONTENT "---@meta lunode.@name@\n\n@type@\nlocal M\n\nreturn M\n")
  endforeach()
endforeach()

install(PROGRAMS ${LUNODE_PROGRAM} TYPE BIN COMPONENT runtime)
install(TARGETS lunode_module LIBRARY DESTINATION ${CMAKE_INSTALL_LIBDIR}/lua/5.4 COMPONENT runtime)
install(TARGETS lunode_edit LIBRARY DESTINATION ${CMAKE_INSTALL_LIBDIR}/lua/5.4/lunode COMPONENT runtime)
# The binary has its own copy of the modules. These are for a stock lua5.4, the `busted` command and editors.
install(DIRECTORY scripts/lunode DESTINATION ${CMAKE_INSTALL_DATADIR}/lua/5.4 COMPONENT runtime
        FILES_MATCHING REGEX "\\.(lua|html|css|js)$")
install(FILES ${CMAKE_BINARY_DIR}/share/lua/5.4/lunode_build.lua DESTINATION ${CMAKE_INSTALL_DATADIR}/lua/5.4 COMPONENT runtime)
install(DIRECTORY ${CMAKE_BINARY_DIR}/share/lua/5.4/lunode_bytecode DESTINATION ${CMAKE_INSTALL_DATADIR}/lua/5.4
        COMPONENT runtime OPTIONAL)
# The prompt's help() reads it, so it does not depend on the documentation being installed.
install(DIRECTORY docs/reference/ DESTINATION ${CMAKE_INSTALL_DATADIR}/lua/5.4/lunode_reference COMPONENT runtime)
install(FILES bindings/lunode.meta.lua DESTINATION ${CMAKE_INSTALL_DATADIR}/lunode/types COMPONENT runtime)
install(DIRECTORY ${CMAKE_BINARY_DIR}/types/lunode DESTINATION ${CMAKE_INSTALL_DATADIR}/lunode/types COMPONENT runtime)

install(TARGETS lunode_core ARCHIVE)
install(TARGETS lunode_shared EXPORT lunode LIBRARY)
install(FILES ${CORE_HEADERS} DESTINATION ${CMAKE_INSTALL_INCLUDEDIR}/lunode)
install(FILES ${CMAKE_BINARY_DIR}/lunode.pc DESTINATION ${CMAKE_INSTALL_LIBDIR}/pkgconfig)
include(CMakePackageConfigHelpers)
write_basic_package_version_file(lunodeConfigVersion.cmake COMPATIBILITY SameMajorVersion)
install(FILES ${CMAKE_BINARY_DIR}/lunodeConfigVersion.cmake DESTINATION ${CMAKE_INSTALL_LIBDIR}/cmake/lunode)
install(EXPORT lunode NAMESPACE lunode:: FILE lunodeConfig.cmake DESTINATION ${CMAKE_INSTALL_LIBDIR}/cmake/lunode)

install(FILES CHANGELOG.md LICENSE README.md DESTINATION ${CMAKE_INSTALL_DOCDIR})
install(DIRECTORY examples DESTINATION ${CMAKE_INSTALL_DOCDIR})
install(FILES share/alerts.yml share/grafana.json DESTINATION ${CMAKE_INSTALL_DATADIR}/lunode)
install(DIRECTORY docs DESTINATION ${CMAKE_INSTALL_DOCDIR} FILES_MATCHING PATTERN "*.md" PATTERN "*.png")
install(FILES share/lunode.1 DESTINATION ${CMAKE_INSTALL_MANDIR}/man1)
install(DIRECTORY ${CMAKE_BINARY_DIR}/man/ DESTINATION ${CMAKE_INSTALL_MANDIR}/man1)
install(FILES share/completions/lunode DESTINATION ${CMAKE_INSTALL_DATADIR}/bash-completion/completions)
install(FILES share/completions/_lunode DESTINATION ${CMAKE_INSTALL_DATADIR}/zsh/site-functions)
install(FILES ${CMAKE_BINARY_DIR}/lunode@.service ${CMAKE_BINARY_DIR}/lunode-backup@.service
        DESTINATION lib/systemd/system)
install(PROGRAMS share/check-credentials DESTINATION ${CMAKE_INSTALL_DATADIR}/lunode)
