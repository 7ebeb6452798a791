#!/bin/bash
# Installs the program and all files that belong to it: install.sh PROGRAM DESTDIR PREFIX
# This is the only list of these files: `make install` and the packages of `make release` both use it.
# It runs in the top folder of the repository, and does not execute PROGRAM, which may be for another architecture.
set -euo pipefail
umask 022
program=$1 destdir=$2 prefix=$3
to=$destdir$prefix
doc=$to/share/doc/sttcp
go=${GO:-go}
export CGO_ENABLED=0

copy() { install -m 644 -D -t "$@"; } # FOLDER FILE...

[[ $prefix == /* ]] || { echo "PREFIX must be an absolute path, such as $HOME/.local, but it is '$prefix'" >&2; exit 1; }

install -D "$program" "$to/bin/sttcp"
if [[ -n $destdir || -w /etc ]]; then # a user without root installs only below PREFIX
	install -d -m 700 "$destdir"/etc/sttcp{,/sttcp.d}
fi
copy "$to/lib/systemd/system" configs/package/*.service
sed -i "s|/usr/bin|$prefix/bin|" "$to"/lib/systemd/system/{sttcp,sttcp-resync@}.service
install -D -t "$to/share/sttcp" configs/package/copy-tree
copy "$to/share/sttcp" configs/package/sttcp.schema.json

"$go" run ./cmd/sttcp/internal/manual "$to/share" "$prefix/share/doc/sttcp"
gzip -9nf "$to"/share/man/man8/sttcp*.8

copy "$doc" CHANGELOG.md docs/*.md
sed -i 's|](\.\./configs/examples/|](examples/|g' "$doc"/*.md # the links must follow the files to their installed places
copy "$doc/design" docs/design/*.md
copy "$doc/examples" configs/examples/*.yaml configs/package/{alerts.yaml,grafana.json}
for folder in ansible applications frr; do
	copy "$doc/examples/$folder" configs/examples/"$folder"/*
done

configs/package/licenses.sh "$doc"
