# Configures and compiles the presets of CMakePresets.json.

configured() {
	grep -qxF "CMAKE_HOME_DIRECTORY:INTERNAL=$root" "build/$1/CMakeCache.txt" 2>/dev/null &&
		{ [ -e "build/$1/build.ninja" ] || [ -e "build/$1/Makefile" ]; }
}

# Runs CMake every time: a library may have been installed or upgraded since the last build.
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

# report_tuning DIR: says if the training of that build has failed.
report_tuning() {
	[ ! -e "$1/tuning/notice" ] || say "$(cat "$1/tuning/notice")"
}

# build PRESET [TARGET]
build() {
	[ -t 1 ] || [ "$verb" != test ] || say "building build/$1"
	if ! configure "$1" || ! compile "$@"; then
		printf 'dev: the %s build failed\n' "$1" >&2
		[ -z "$test_log" ] || cat "$log" >>"$test_log"
		return 1
	fi
	report_tuning "build/$1"
}
