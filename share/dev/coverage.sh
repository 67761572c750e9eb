# ./dev coverage.

# Asserts are for our own bugs: their other branch has no test.
run_coverage() {
	limit=900
	test_limit=120
	launcher=
	build coverage
	begin_log
	find build/coverage -name '*.gcda' -delete
	run_ctest coverage 'C tests'
	build/coverage/bin/lunode version >/dev/null
	install_clients
	install_reference_redis
	find build/coverage -name '*.gcda' -exec chmod a+rw {} + # specs run programs that have given up their rights
	# shellcheck disable=SC2046 # a list of words
	run_specs all coverage $(all_specs)
	gcovr --root . --object-directory build/coverage --filter core/ \
		--exclude 'core/fuzz/' --exclude 'core/fault\.[ch]' --exclude 'core/.*test(_dir)?\.[ch]' \
		--exclude-lines-by-pattern '.*\bassert\(.*' --exclude-unreachable-branches --branches --txt -j "$jobs" build/coverage
	print_totals
	[ "$failed" -eq 0 ]
}
