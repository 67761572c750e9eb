# ./dev package: the Debian packages and the relocatable archive.

# Builds in a copy of the tree, where packaging has its files at the top. The number of commits makes each build newer
# than the one before.
package() {
	to=build/package/lunode
	mkdir -p "$to"
	find build/package -maxdepth 1 -type f -delete
	find "$to" -mindepth 1 -maxdepth 1 ! -name obj-\* -exec rm -rf {} +
	tar -c --exclude=./build --exclude=./data --exclude=./.git . | tar -x -C "$to"
	cp -R share/dev/debian "$to/debian"
	for source in build/lua-source build/yyjson-source; do
		[ ! -d "$source" ] || cp -R --parents "$source" "$to" # otherwise CMake downloads it
	done
	version=$(sed -n 's/^project(lunode VERSION \([^ ]*\) .*/\1/p' CMakeLists.txt)
	commits=$(git rev-list --count HEAD 2>/dev/null || echo 0)
	date=$(git log -1 --format=%cD 2>/dev/null || date -R)
	maintainer=$(sed -n 's/^Maintainer: //p' share/dev/debian/control)
	printf 'lunode (%s+%s) unstable; urgency=medium\n\n  * Built by ./dev package.\n\n -- %s  %s\n' \
		"$version" "$commits" "$maintainer" "$date" >"$to/debian/changelog"
	# shellcheck disable=SC2086 # a list of words
	depends=$(echo $build_packages | sed -E 's/ /, /g; s/[|]/ | /g')
	sed -i "s/@BUILD_PACKAGES@/$depends/" "$to/debian/control"
	sed -i "s/@COMMIT@/$(git rev-parse --short HEAD 2>/dev/null || echo unknown)/" "$to/debian/rules"
	say "building; what it writes goes to $log"
	# shellcheck disable=SC2016 # the inner shell expands it
	quietly sh -c 'cd "$1" && dpkg-buildpackage -d -b -uc -us' sh "$to" || fail 'the packages could not be built'
	report_tuning "$to"/obj-*
	lintian --fail-on error,warning build/package/*.changes || fail "lintian ended with exit code $?; the packages are in build/package"
	quietly share/dev/make-archive build/package/lunode_*.deb build/package || fail 'the archive could not be built'
	ls build/package/*.deb build/package/*.tar.gz
}
