# ./dev docs: the generated pages, and the site.

build_site() {
	rm -rf build/site-source
	lua5.4 docs/site.lua build/site-source &&
		mkdocs build --strict --quiet --config-file build/site-source/mkdocs.yml --site-dir "$root/build/site"
}

generate_docs() {
	rm -rf build/reference
	mkdir -p build/reference
	lua5.4 docs/reference.lua build/reference # what fails leaves the pages as they are
	rm -rf docs/reference
	mv build/reference docs/reference
	build release
	build/release/bin/lunode run docs/compatibility.lua >build/compatibility.md
	mv build/compatibility.md docs/compatibility.md
	build/release/bin/lunode run docs/errors.lua >build/errors.md
	mv build/errors.md docs/errors.md
	build/release/bin/lunode run docs/commands.lua >build/commands.md
	mv build/commands.md docs/commands.md
	build/release/bin/lunode test --rewrite spec/metrics/reference_spec.lua
	build/release/bin/lunode test --rewrite --filter "manual's table" spec/contract/replaced_spec.lua
	build_site
	say 'the manual is in build/site; search needs a server: python3 -m http.server --bind 127.0.0.1 -d build/site'
}
