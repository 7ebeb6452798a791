# How nfpm packs the tree that install.sh has made. `make release` sets the variables.
name: sttcp
version: ${VERSION}
release: 1
arch: ${ARCH}
section: net
maintainer: ST-TCP gateway <root@localhost>
license: Apache-2.0
description: |
  gateway that keeps TCP connections alive when a server fails
  The gateway makes two unmodified servers look like one. If one of them fails
  in the middle of a response, the client gets the rest from the other one, on
  the same TCP connection.
contents:
  - {type: tree, src: "${TREE}", dst: /, expand: true}
scripts:
  postinstall: configs/package/postinst
  preremove: configs/package/prerm
  postremove: configs/package/postrm
overrides:                  # postinst runs useradd
  deb: {depends: [passwd]}
  rpm: {depends: [/usr/sbin/useradd]}
rpm:
  buildhost: localhost      # the default is the name of the machine, which would make each build different
