# Runs spec files on the builds that spec/suites.txt declares.

# show_progress FILES: reads the output of `lunode test`, which has a line for each file that has ended.
show_progress() {
	ended=0
	while IFS= read -r line; do
		case $line in
		'FAILED '*) printf '%s\n' "$line" ;;
		spec/*' passed '*' s  '*)
			ended=$((ended + 1))
			if [ -t 1 ]; then
				printf '  %d of %d files\r' "$ended" "$1"
			elif [ $((ended % 25)) -eq 0 ]; then
				printf '  %d of %d files\n' "$ended" "$1"
			fi
			;;
		esac
	done
}

# longest_first TIMES FILE…: the order in which `lunode test` starts them. It reports files in the order of its
# arguments, so in any other order nothing would show until the end.
longest_first() {
	times=$1
	shift
	{
		[ ! -e "$times" ] || sort -rn "$times" | while read -r _ file; do echo "${file#"$root"/}"; done
		ls -S "$@"
	} | grep -xF "$(printf '%s\n' "$@")" | awk '!seen[$0]++'
}

# skip_reasons JUNIT: a line for each skipped spec, without the place of its `pending`. Outside of a test, `pending`
# declares one that has the reason as its name, and no message.
skip_reasons() {
	awk -F '"' '
		/^ *<testcase / { name = $4 }
		/^ *<skipped / { sub(/^[^ ]*:[0-9]+: /, "", $2); print "reason to skip: " ($2 == "" ? name : $2) }' "$1" |
		sed 's/&quot;/"/g; s/&lt;/</g; s/&gt;/>/g; s/&amp;/\&/g'
}

# run_specs BUILD PRESET FILE…: two files per core, because specs wait for elections, disks and processes half of the time.
run_specs() {
	suite=$1
	tree=$2
	shift 2
	[ "$#" -gt 0 ] || return 0
	server=
	[ "$suite" != server ] || server=$root/build/debug/bin/lunode
	say "running $# spec files on build/$tree${server:+, with nodes of build/debug}${as_user:+ as $account}"
	dir=$root/build/$tree/specs-$suite${as_user:+-$account}
	results=$dir/junit.xml
	results_directory "$dir"
	rm -f "$results" "$dir/cpu"
	echo 0 >"$dir/status"
	# Without a record, a file's size stands for its time. These are small, and would run last, alone and for minutes.
	[ -e "$dir/times" ] ||
		printf '600 %s\n' "$root"/spec/released/*_spec.lua "$root"/spec/lives/*_spec.lua >"$dir/times"
	# shellcheck disable=SC2046 # a list of words
	set -- $(longest_first "$dir/times" "$@")
	# shellcheck disable=SC2086 # a list of words
	{
		timeout --foreground "$limit" $as_user env LUNODE_TEST_TIMES="$dir/times" LUNODE_CPU_TIMES="$dir/cpu" \
			${server:+LUNODE_BIN="$server"} "build/$tree/bin/lunode" test \
			--jobs $((2 * jobs)) --timeout "$test_limit" --junit "$results" "$@" </dev/null 2>&1 || echo $? >"$dir/status"
	} | tee "$dir/output" | tee -a "$test_log" | show_progress $#
	read -r status <"$dir/status"
	[ ! -e "$dir/cpu" ] || sort -rn "$dir/cpu" "$cpu_times" -o "$cpu_times"
	[ "$status" -eq 0 ] || grep -av -e ' s  ok$' -e '^skipped ' "$dir/output" || true
	[ ! -e "$results" ] || skip_reasons "$results" >>"$test_log"
	if [ "$status" -eq 124 ]; then
		say "the specs took longer than $limit s"
	fi
	counts=$(sed -n 's/^<testsuites .*tests="\([0-9]*\)" failures="\([0-9]*\)" errors="0" skipped="\([0-9]*\)".*/\1 \2 \3/p' \
		"$results" 2>/dev/null || true)
	[ ! -e "$results" ] || failed_specs=$failed_specs$(awk -F '"' '
		/^ *<testcase / { test = $2 ": " $4 }
		/^ *<failure / { printf "\nFAILED %s: %.300s", test, $2 }' "$results")
	# shellcheck disable=SC2086 # three numbers
	set -- ${counts:-0 0 0}
	add_counts "$status" "$(($1 - $2 - $3))" "$2" "$3"
	printf 'specs: %d passed, %d failed, %d skipped\n' "$(($1 - $2 - $3))" "$2" "$3"
}

# run_spec_files FILES: one on each line.
# shellcheck disable=SC2046 # lists of words
run_spec_files() {
	run_specs sanitized debug $(printf '%s\n' "$1" | declared sanitized)
	[ -n "$(printf '%s\n' "$1" | declared release server)" ] || return 0
	if ! build release; then
		failed=$((failed + 1))
		return
	fi
	run_specs server release $(printf '%s\n' "$1" | declared server)
	run_specs release release $(printf '%s\n' "$1" | declared release)
}
