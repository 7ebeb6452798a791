#!/bin/sh
# Installs the licences for the packages and the image: licenses.sh FOLDER. It runs in the top folder of the repository.
# The program is linked statically, so it comes with the licence of every module in it. Go has that of golang.org/x.
set -eu
doc=$1

install -m 644 -D LICENSE "$doc/copyright"
install -m 644 -D -t "$doc/licenses/plane" proxy/dataplane/bpf/LICENSE.*
format='{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}'
modules=$(CGO_ENABLED=0 "${GO:-go}" list -deps -f "$format" ./cmd/sttcp)
printf %s "$modules" | sort -u | while read -r module folder; do
	for file in "$folder"/LICEN[CS]E* "$folder"/COPYING* "$folder"/NOTICE*; do
		[ ! -e "$file" ] || install -m 644 -D -t "$doc/licenses/$module" "$file"
	done
	[ -d "$doc/licenses/$module" ] || { echo "module $module has no licence file" >&2; exit 1; }
done
