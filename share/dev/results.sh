# What all kinds of test share: the sanitizers, the account, the log and the counts.

cpu_times=build/cpu-times.txt # of each spec file in the last run, the most expensive first

# LeakSanitizer needs ptrace, which some containers forbid: set_sanitizers PROGRAM ARGUMENT, to try it with.
# Lua allocates so much that to fill memory and to keep 256 MiB of what was freed takes a quarter of the time.
set_sanitizers() {
	export UBSAN_OPTIONS="print_stacktrace=1${UBSAN_OPTIONS:+:$UBSAN_OPTIONS}"
	given=":quarantine_size_mb=16:max_malloc_fill_size=0${ASAN_OPTIONS:+:$ASAN_OPTIONS}"
	export ASAN_OPTIONS="detect_leaks=1$given"
	if ! "$1" "$2" >/dev/null 2>&1; then
		export ASAN_OPTIONS="detect_leaks=0$given"
		if "$1" "$2" >/dev/null 2>&1; then
			say 'leaks are not looked for: this system does not permit LeakSanitizer'
		fi
	fi
}

# add_counts STATUS PASSED FAILED SKIPPED: a stage that failed without counting any failure is one.
add_counts() {
	passed=$((passed + $2))
	failed=$((failed + $3))
	skipped=$((skipped + $4))
	if [ "$1" -ne 0 ] && [ "$3" -eq 0 ]; then
		failed=$((failed + 1))
	fi
}

# The log has the whole output of the tests. Only a run that passes deletes it.
begin_log() {
	mkdir -p build
	test_log=build/test-$(date +%Y%m%d-%H%M%S)-$$.log
	: >"$test_log"
	: >"$cpu_times"
}

# The failed specs are named again, because their reports may be thousands of lines earlier.
print_totals() {
	sed -n 's/^reason to skip: //p' "$test_log" | sort | uniq -c | sed -E 's/^ *([0-9]+)/skipped \1:/'
	[ -z "$failed_specs" ] || printf '%s\n' "$failed_specs" | grep .
	if [ "$failed" -eq 0 ]; then
		rm "$test_log"
	else
		say "the log of this run is $test_log"
	fi
	printf '%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
}

# use_account [USER]: the following tests run as that user, or as we do. Root may do what users cannot, which hides bugs.
use_account() {
	account=${1:-}
	as_user=
	[ -n "$account" ] || return 0
	as_user="setpriv --reuid $account --regid $(id -g "$account") --clear-groups env -u TMPDIR HOME=/nonexistent"
	$as_user test -r "$root/dev" || fail "LUNODE_TEST_USER needs root, and a tree that $account can read"
}

# results_directory DIR: creates it, for the account that runs the tests.
results_directory() {
	mkdir -p "$1"
	[ -z "$as_user" ] || chown -R "$account" "$1"
}

set_limits() {
	limit=5400
	test_limit=120
	if [ -n "${LUNODE_SCENARIOS:-}${LUNODE_FULL:-}" ]; then
		limit=43200 # with the larger counts, the release build's specs take hours
		test_limit=900
	fi
	[ -z "${LUNODE_FULL:-}" ] || nodes=225000
}
