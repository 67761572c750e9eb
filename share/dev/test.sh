# ./dev test: decides what runs, and in which order.

# What takes no nodes runs beside the specs, in the time that these wait for something: in a process group of its own,
# which ends with us. Its verdict is its last line.
start_beside() {
	timeout 0 nice ./dev beside "$test_log" >build/beside.out 2>&1 </dev/null &
	beside=$!
	trap 'kill "$beside" 2>/dev/null' EXIT
	trap 'exit 130' INT
}

run_beside() {
	log=build/beside.log
	test_log=$1
	set_limits
	run_c_tests
	run_thread_tests
	run_fuzz_tests
	lint_all
	lint manual package
	echo "$passed $failed $skipped"
}

end_beside() {
	! kill -0 "$beside" 2>/dev/null || say 'the specs are over; C tests, fuzzing and linters go on'
	status=0
	wait "$beside" || status=$?
	trap - EXIT
	sed '$d' build/beside.out | tee -a "$test_log"
	counts=$(sed -n '$p' build/beside.out)
	if ! printf '%s\n' "$counts" | grep -qxE '[0-9]+ [0-9]+ [0-9]+'; then
		echo "$counts"
		say "C tests, fuzzing and linters ended early, with exit code $status"
		counts='0 1 0'
	fi
	# shellcheck disable=SC2086 # three numbers
	add_counts "$status" $counts
}

run_tests() {
	unset LUNODE_SCENARIOS
	all=
	while [ "$#" -gt 0 ]; do
		case $1 in
		--all) all=1 ;;
		--full) all=1 && export LUNODE_SCENARIOS=1 ;;
		-*) usage >&2 && exit 2 ;;
		*) break ;;
		esac
		shift
	done
	[ -n "${LUNODE_SCENARIOS:-}" ] || unset LUNODE_FULL
	set_limits
	files=$(spec_files "$@")
	first=$(printf '%s\n' "$files" | declared first)
	second=$(printf '%s\n' "$files" | declared slow peers)
	if [ "$#" -gt 0 ]; then
		all=
	elif [ -z "$all" ]; then
		second=
	fi
	has_peers=$all$(printf '%s\n' "$second" | declared peers)
	[ -z "$has_peers" ] || need_for peers
	[ -z "$all" ] || need_for all
	begin_log
	if build debug; then
		set_sanitizers build/debug/bin/lunode version
		if [ -n "$has_peers" ]; then
			install_luals || true # for its specs; lint_types decides whether it is required
			install_clients
		fi
		if [ -n "$all" ]; then
			start_beside
		else
			run_c_tests "$@"
		fi
		install_reference_redis
		install_recent_servers
		[ -n "$files" ] || [ "$passed" -gt 0 ] || say "no test matches $*"
		use_account "${LUNODE_TEST_USER:-}"
		run_spec_files "$first"
		use_account
		run_spec_files "$second"
		[ -z "$all" ] || end_beside
	else
		failed=1
	fi
	print_totals
	[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
}
