# use_unpacked NAME makes the packages that e2e/unpack-packages has unpacked look installed, for a script of startScript. The
# script may then change /etc and /var, for example to add users. Only its own programs see these changes, which end with them.
use_unpacked() {
	root=$(realpath -m "$TESTDATA/../../../bin/unpacked/$1")
	[ -d "$root" ] || { echo "$root is missing; make applications creates it" >&2; exit 1; }
	use_own_files "$root"
}

# use_own_files [ROOT] does the same for a package that is installed. It adds the files in ROOT.
use_own_files() {
	for folder in usr etc var; do
		layer=/run/layers/$folder
		mkdir -p "$layer/changes" "$layer/work"
		[ -z "$1" ] || [ ! -d "$1/$folder" ] || cp -a "$1/$folder/." "$layer/changes"
		mount -t overlay -o "lowerdir=/$folder,upperdir=$layer/changes,workdir=$layer/work" overlay "/$folder"
	done
	# The new /etc hides the two files that startScript has mounted.
	rm -f /etc/hosts /etc/resolv.conf
	cp /run/hosts /etc/hosts
	touch /etc/resolv.conf
}
