# Configures and compiles the presets of CMakePresets.json.

configured() {
	grep -qxF "CMAKE_HOME_DIRECTORY:INTERNAL=$root" "build/$1/CMakeCache.txt" 2>/dev/null &&
		{ [ -e "build/$1/build.ninja" ] || [ -e "build/$1/Makefile" ]; }
}

# Runs CMake every time: an optional library (RocksDB) may have been installed since the last build.
configure() {
	configured "$1" || rm -rf "build/$1" # of a tree that was copied or moved, or half done
	quietly cmake --preset "$1" -G Ninja
}

# compile PRESET [TARGET]: on a terminal, ninja tells its progress in one line, and what fails in full.
compile() {
	set -- cmake --build "build/$1" -j "$jobs" ${2:+--target "$2"}
	if [ -t 1 ]; then
		"$@"
	else
		quietly "$@"
	fi
}

# The tuned interpreter is compiled from the distribution's source package. Without that, CMake uses the system's library.
fetch_lua() {
	[ -z "${LUNODE_NO_INSTALL:-}" ] && command -v apt-get >/dev/null || return 0
	mkdir -p build
	share/dev/tuning/fetch-lua build/lua-source >build/lua-source.log 2>&1 </dev/null ||
		say "Lua's source package could not be downloaded; see build/lua-source.log"
}

# report_tuning DIR: says why the interpreter of that build is not tuned, if it is not.
report_tuning() {
	for notice in "$1/notice" "$1/tuning/notice"; do
		[ ! -e "$notice" ] || say "$(cat "$notice")"
	done
}

# build PRESET [TARGET]
build() {
	[ -t 1 ] || [ "$verb" != test ] || say "building build/$1"
	[ "$1" != release ] || fetch_lua
	if ! configure "$1" || ! compile "$@"; then
		printf 'dev: the %s build failed\n' "$1" >&2
		[ -z "$test_log" ] || cat "$log" >>"$test_log"
		return 1
	fi
	report_tuning "build/$1"
}
