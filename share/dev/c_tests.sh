# Runs the C tests with ctest.

# count_c_tests LOG: prints the passed, failed and skipped test functions in ctest's log, and names the skipped ones on
# stderr, with the reasons that they gave to SKIP_BECAUSE. A program that failed, or ran none, without saying so is a
# failure. Depending on its version, cmocka reports a skip as "ok" or as "not ok".
count_c_tests() {
	awk '
		/^[0-9]+\/[0-9]+ Testing: / { program = $3; ran = 0; bad = 0 }
		/^skipped because / { why = substr($0, 8) }
		/^(not )?ok [0-9]+ # SKIP/ {
			print "reason to skip: " program " cannot run " $NF why | "cat >&2"; why = ""; skipped++; ran++; next
		}
		/^ok [0-9]+/ { passed++; ran++ }
		/^not ok [0-9]+/ { bad++ }
		/^Test (Passed|Failed|.*)\.$/ {
			if (bad == 0 && ($0 != "Test Passed." || ran == 0)) bad = 1
			failed += bad; ran = 0; bad = 0
		}
		END { print passed + 0, failed + 0, skipped + 0 }
	' "$1"
}

# run_ctest PRESET TITLE OPTION…: $launcher, if any, goes in front.
# shellcheck disable=SC2086 # a list of words
run_ctest() {
	tree=build/$1
	title=$2
	shift 2
	results_directory "$tree/Testing"
	rm -f "$tree/Testing/Temporary/LastTest.log"
	status=0
	CMOCKA_MESSAGE_OUTPUT=TAP timeout --foreground "$limit" $as_user $launcher ctest --test-dir "$tree" -LE specs \
		-j "$jobs" --output-on-failure "$@" >"$tree/ctest.out" 2>&1 || status=$?
	cat "$tree/ctest.out" >>"$test_log"
	counts='0 0 0'
	if [ -e "$tree/Testing/Temporary/LastTest.log" ]; then
		counts=$(count_c_tests "$tree/Testing/Temporary/LastTest.log" 2>>"$test_log")
	fi
	set -- $counts
	if [ "$status" -ne 0 ] || [ "$2" -ne 0 ]; then
		cat "$tree/ctest.out"
	fi
	add_counts "$status" "$@"
	printf '%s: %d passed, %d failed, %d skipped\n' "$title" "$@"
}

# run_c_tests FILTER…
run_c_tests() {
	pattern=
	for filter in "$@"; do
		pattern="${pattern:+$pattern|}$(printf '%s' "$filter" | sed 's/[][().*+?^$|\\]/\\&/g')"
	done
	launcher=
	use_account "${LUNODE_TEST_USER:-}"
	run_ctest debug 'C tests' --no-tests=ignore ${pattern:+-R "$pattern"}
	use_account
}

# The C tests that use threads, in a build of their own: ThreadSanitizer and ASan exclude each other. Older ones want
# their memory where newer kernels may put something else: no ASLR, where that can be had.
run_thread_tests() {
	launcher="setarch $(uname -m) -R"
	$launcher true 2>/dev/null || launcher=
	if build tsan thread_tests; then
		run_ctest tsan 'C tests under TSan' --no-tests=error -L threads
	else
		failed=$((failed + 1))
	fi
}
