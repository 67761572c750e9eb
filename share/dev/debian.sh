# ./dev debian: the README's commands in a fresh installation of another Debian release.

# The README's first command, and the redis-cli command that the node suggests.
try_run() {
	mkdir -p build
	rm -rf build/run build/run.log
	./dev run --listen 127.0.0.1:0 --data build/run >build/run.log 2>&1 &
	until line=$(grep -s '^try: ' build/run.log); do
		kill -0 $! 2>/dev/null || fail "./dev run failed: $(cat build/run.log)"
		sleep 1
	done
	reply=$(${line#try: }) || :
	kill $!
	wait $! || fail "the node did not stop cleanly: $(cat build/run.log)"
	cat build/run.log
	[ "$reply" = OK ] || fail "the node answered: $reply"
}

# in_debian RELEASE [COMMAND…]: the mounts and processes are in namespaces of their own, so none outlives the command.
in_debian() {
	case ${1:-} in
	12) suite=bookworm ;;
	13) suite=trixie ;;
	*) fail 'debian needs a release: 12 or 13' ;;
	esac
	system=$root/build/debian-$1
	shift
	[ "$#" -gt 0 ] || set -- ./dev test --all
	[ "$(id -u)" -eq 0 ] || fail 'debootstrap and chroot need root'
	need './dev debian' debootstrap
	if [ ! -d "$system" ]; then
		say "installing Debian $suite in $system"
		rm -rf "$system.new"
		quietly unshare --mount debootstrap --variant=minbase "$suite" "$system.new" ${LUNODE_MIRROR:+"$LUNODE_MIRROR"} ||
			fail 'debootstrap failed (see above)'
		mv "$system.new" "$system"
	fi
	mkdir -p "$system/lunode"
	find "$system/lunode" -mindepth 1 -maxdepth 1 ! -name build -exec rm -rf {} +
	tar -c --exclude=./build --exclude=./data --exclude=./.git . | tar -x -C "$system/lunode"
	if [ -e .git ]; then # specs check the commit that the build reports
		git -C "$system/lunode" init -q
		git -C "$system/lunode" fetch -q --depth 1 "$root" HEAD
		git -C "$system/lunode" reset -q FETCH_HEAD
	fi
	cp -L /etc/resolv.conf /etc/hosts "$system/etc"
	# The lists of a cache or a snapshot may have expired, which the host's apt is then configured to accept.
	apt-config dump Acquire::Check-Valid-Until >"$system/etc/apt/apt.conf.d/host"
	# npm needs the host's additional certificate authorities if it downloads through a proxy.
	[ ! -d /usr/local/share/ca-certificates ] || cp -RL /usr/local/share/ca-certificates "$system/usr/local/share"
	# shellcheck disable=SC2016 # the inner shells expand it
	unshare --mount --pid --fork --kill-child sh -ec '
		mount --rbind "$0" "$0"
		mount -t proc proc "$0/proc"
		mount --rbind /dev "$0/dev"
		mount -t sysfs sysfs "$0/sys"
		exec chroot "$0" env -C /lunode PATH=/usr/sbin:/usr/bin sh -ec "./dev try-run; \"\$@\"; exit" sh "$@"
	' "$system" "$@"
}
