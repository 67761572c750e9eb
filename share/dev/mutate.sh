# ./dev mutate.

# likely_specs BASE SOURCE…: the changed specs, those of each source, those that require it, and then the first tier.
likely_specs() {
	git diff --name-only --diff-filter=d "$1" -- 'spec/*_spec.lua'
	git ls-files --others --exclude-standard -- 'spec/*_spec.lua'
	shift
	spec_files "$@"
	for source in "$@"; do
		specs_requiring "$source"
	done
	all_specs | declared first
}

# mutate [BASE] [ARG…]
# shellcheck disable=SC2046,SC2086 # lists of words
mutate() {
	base=HEAD sources='' specs='' options=''
	for word in "$@"; do
		case $word in
		scripts/*) sources="$sources $word" ;;
		spec | spec/*) specs="$specs $word" ;;
		-*) options="$options $word" ;;
		*) base=$(git merge-base HEAD "$word") || fail "$word is no commit; write options as --name=value" ;;
		esac
	done
	case $options in *--jobs*) ;; *) options="$options --jobs=$jobs" ;; esac
	case $options in *--max-time*) ;; *) options="$options --max-time=10m" ;; esac
	targets=$(git diff --no-ext-diff --no-color --no-prefix -U0 "$base" -- ${sources:-scripts} | awk '
		/^\+\+\+ / { file = $2 }
		/^@@ / && file ~ /\.lua$/ {
			count = split(substr($3, 2), hunk, ",") == 2 ? hunk[2] : 1
			if (count > 0) lines[file] = lines[file] "," hunk[1] "-" (hunk[1] + count - 1)
		}
		END { for (file in lines) print file ":" substr(lines[file], 2) }' | sort
		git ls-files --others --exclude-standard -- ${sources:-scripts} | grep '\.lua$' || true)
	[ -n "$targets" ] || fail "no line of${sources:- scripts/} differs from $base"
	[ -n "${LUNODE:-}" ] || build release
	exec "${LUNODE:-build/release/bin/lunode}" test --timeout 120 $options $(printf -- '--mutate=%s\n' $targets) \
		${specs:-$(likely_specs "$base" $(printf '%s\n' $targets | cut -d: -f1))}
}
