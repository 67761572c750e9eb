# Selects spec files by name, by source path, and by the tier or build that spec/suites.txt declares.

all_specs() {
	find spec -name '*_spec.lua' | LC_ALL=C sort
}

# declared WORD…: of the spec files on standard input, those whose tier or build is one of the words.
declared() {
	awk -v words=" $* " '
		NR == FNR { if (/^spec/) suites[$1] = $2 " " $3; next }
		/./ {
			path = $0
			while (!(path in suites) && sub(/[^\/]+\/?$/, "", path)) continue
			split(suites[path], suite)
			if (index(words, " " suite[1] " ") || index(words, " " suite[2] " ")) print
		}' spec/suites.txt -
}

# specs_requiring SOURCE: the specs that require that module, or one in that folder.
specs_requiring() {
	module=${1#scripts/}
	module=${module%.lua}
	module=$(echo "${module%/init}" | sed 's|/$||; s|/|\\.|g')
	grep -rl --include='*_spec.lua' "\"${module}[.\"]" spec | LC_ALL=C sort
}

# specs_of SOURCE: spec/ mirrors the source. A folder has all specs of its mirror. A file has the specs with its name,
# and then the others of its folder. If the mirror does not exist, the nearest folder above it takes its place. The top
# folder cannot, so its modules have the specs with their name in any folder, and those that require them.
specs_of() {
	mirror=${1%/}/
	mirror=spec/${mirror#scripts/lunode/}
	mirror=${mirror%/}
	mirror=${mirror%.*}
	all_specs | grep -e "^$mirror/" -e "^${mirror}_[^/]*$" || true
	[ ! -d "$mirror" ] || return 0
	while mirror=${mirror%/*} && [ "$mirror" != spec ]; do
		! all_specs | grep "^$mirror/[^/]*$" || return 0
	done
	all_specs | grep "/$(basename "$1" .lua)_[^/]*$" || true
	specs_requiring "$1"
}

is_source() {
	case $1 in
	spec/*) false ;;
	*/*) [ -e "$1" ] ;;
	*) false ;;
	esac
}

# spec_files [FILTER…]: the specs of a source path, or else those whose path contains the filter; each file once.
spec_files() {
	[ "$#" -gt 0 ] || all_specs
	for filter in "$@"; do
		filter=${filter#./}
		if is_source "$filter"; then
			specs_of "$filter"
		else
			all_specs | grep -F -- "$filter" || true
		fi
	done | awk '!seen[$0]++'
}
