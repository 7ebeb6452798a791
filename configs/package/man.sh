#!/bin/bash
# Writes a manual page with the help texts of all commands: man.sh PROGRAM
set -euo pipefail
sttcp=$1

# section prints the help of a command and of its subcommands.
section() { # COMMAND...
	local help sub
	help=$("$sttcp" "$@" --help)
	printf '.SH "%s"\n.nf\n' "sttcp $*"
	sed -e 's/\\/\\e/g' -e 's/-/\\-/g' -e "s/^[.']/\\\\\&&/" -e '/^Use "/d' <<<"$help"
	echo .fi
	for sub in $(sed -n '/^Available Commands/,/^$/s/^  \([a-z-]*\) .*/\1/p' <<<"$help" | grep -vxE 'help|completion'); do
		section "$@" "$sub"
	done
}

cat <<'END'
.TH STTCP 8
.SH NAME
sttcp \- gateway that keeps TCP connections alive when a server fails
END
section
cat <<'END'
.SH FILES
.TP
/etc/sttcp/sttcp.yaml
the configuration; /usr/share/doc/sttcp/examples/explained.yaml has every key
.TP
/etc/sttcp/sttcp.env
optional variables that override keys of the configuration, such as STTCP_NODE_NAME=g1
.TP
/usr/share/doc/sttcp/RECIPES.md
tasks step by step; REFERENCE.md, TROUBLESHOOTING.md and FRONT.md are beside it
END
