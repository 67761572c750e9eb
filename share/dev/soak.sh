# ./dev soak.

# Compares kv with Redis on commands that no earlier run has generated. A failure prints its seed.
fresh_matrix() {
	LUNODE_SEED=$(date +%s) LUNODE_COMMANDS=${LUNODE_COMMANDS:-1500} \
		build/release/bin/lunode test --timeout 3600 --filter 'answers as' spec/kv/matrix_spec.lua
}

# Overloads each kind of queue in cases that no earlier run has drawn. A failure prints its case.
fresh_overload() {
	OVERLOAD_FIRST=$(date +%s) OVERLOAD_SEEDS=${OVERLOAD_SEEDS:-20} \
		build/release/bin/lunode test --timeout 3600 spec/overload/generated_spec.lua
}

# Slows one member in cases that no earlier run has drawn. A failure prints its case.
fresh_slow_members() {
	SLOW_FIRST=$(date +%s) SLOW_CASES=${SLOW_CASES:-300} \
		build/release/bin/lunode test --timeout 3600 spec/overload/slow_members_spec.lua
}

# soak [DURATION [ARG…]]: the report has the seeds and the CPU time covered, and the command that replays a failure.
soak() {
	duration=${1:-1h}
	[ "$#" -eq 0 ] || shift
	case $duration in *[0-9]) duration=${duration}h ;; esac
	build release
	[ "$#" -gt 0 ] || { fresh_matrix && fresh_overload && fresh_slow_members; } || return
	set -- "${@:-spec/workloads}"
	[ "$1" = real ] || exec build/release/bin/lunode test --for "$duration" --jobs "$jobs" --random --timeout 600 "$@"
	ends=$(($(date +%s) + $(echo "$duration" | awk '{ print int($0 * (/h$/ ? 3600 : /m$/ ? 60 : 1)) }')))
	while build/release/bin/lunode test --timeout 600 spec/kv/cluster/faults_spec.lua && fresh_matrix; do
		[ "$(date +%s)" -lt "$ends" ] || return 0
	done
	return 1
}
