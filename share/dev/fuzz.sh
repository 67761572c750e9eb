# ./dev fuzz, and the short fuzzing of ./dev test --all.

fuzz_preset=fuzz

fuzz_targets() {
	for file in core/fuzz/*.c bindings/fuzz/*.c; do
		case $file in
		*/replay.c) ;;
		*) basename "$file" .c ;;
		esac
	done
}

# fuzz TARGET SECONDS FOLDER: starts from the seeds, and what it learns goes into the folder.
# What one input leaves in Lua is collected in the course of another one: then leaks are looked for at the end only, as
# to look after each input takes most of the time.
fuzz() {
	mkdir -p build/fuzz/found "$3"
	each=1
	case $1 in http | json | rpc) each=0 ;; esac
	"build/$fuzz_preset/bin/fuzz_$1" -max_total_time="$2" -timeout=10 -rss_limit_mb=2048 -detect_leaks="$each" \
		-print_final_stats=1 -artifact_prefix="build/fuzz/found/$1-" "$3" "core/fuzz/corpus/$1"
}

# Each target for a short time, from the seeds alone.
run_fuzz_tests() {
	seconds=20
	if [ -z "${LUNODE_FULL:-}" ]; then
		seconds=1
		fuzz_preset=fuzz-short
	fi
	if ! build "$fuzz_preset" fuzz; then
		failed=$((failed + 1))
		return
	fi
	for target in $(fuzz_targets); do
		rm -rf "build/fuzz/short/$target"
		if fuzz "$target" "$seconds" "build/fuzz/short/$target" >"$log" 2>&1; then
			verdict=ok
			passed=$((passed + 1))
		else
			verdict="FAILED; to see it again: build/$fuzz_preset/bin/fuzz_$target $(sed -n 's/.*Test unit written to //p' "$log")"
			failed=$((failed + 1))
			cat "$log"
		fi
		printf '%-52s %6d s  %s\n' "fuzz $target" "$seconds" "$verdict"
	done
}

run_fuzz() {
	if [ "$#" -eq 0 ]; then
		fuzz_targets
		return
	fi
	if [ "$#" -ne 2 ] || ! fuzz_targets | grep -qxF -- "$1"; then
		printf 'dev: fuzz wants one of these, and for how many seconds:\n' >&2
		fuzz_targets >&2
		exit 2
	fi
	build fuzz fuzz
	set_sanitizers "build/fuzz/bin/fuzz_$1" -runs=0
	fuzz "$1" "$2" "build/fuzz/corpus/$1"
}
